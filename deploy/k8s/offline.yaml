# A pod that holds a node's volume while that node does not run: for `taskq backup restore`, `taskq
# cluster examine` and `taskq cluster recover`. Put in your own image, and the claim of the node.
# It has only one claim, because two volumes may be bound to different machines or zones.
apiVersion: v1
kind: Pod
metadata:
  name: taskq-offline
  labels:
    app.kubernetes.io/name: taskq-offline
    app.kubernetes.io/component: offline
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  terminationGracePeriodSeconds: 5
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: taskq
      image: registry.example.com/taskq:0.7.0.dev0
      args: [sleep, infinity]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      resources:
        requests:
          cpu: 100m
          memory: 128Mi
        # As much as a node has.
        limits:
          memory: 2Gi
      volumeMounts:
        - name: data
          mountPath: /var/lib/taskq
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data-taskq-0
