# A pod that holds a node's volume while that node does not run, and the backups: for `taskq backup
# restore`, `taskq cluster examine`, `taskq cluster recover`, and to copy backups elsewhere. README.md
# says when. Put in your own: the image, and the claim of the node that it is about.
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
      image: registry.example.com/taskq:0.3.0.dev0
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
        - name: backups
          mountPath: /backups
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data-taskq-0
    # Take it out where no machine reaches both volumes, and for a cluster without this component: a
    # file comes in by `kubectl exec -i taskq-offline -- taskq backup restore - ... < FILE`, too.
    - name: backups
      persistentVolumeClaim:
        claimName: taskq-backups
