# A disruption budget counts pods, but the majority is one of members, and a member may have no pod.
# So the budget also covers this pod, which is ready only while the cluster can spare a member.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: taskq-guard
  labels: &labels
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: guard
spec:
  replicas: 1
  selector:
    matchLabels: *labels
  # Two ready guards would allow two evictions.
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: guard
          image: taskq
          args: [python, /etc/taskq-guard/guard.py, "taskq-spare:9091", "9091"]
          ports:
            - name: probe
              containerPort: 9091
          # Each probe asks another node, and one objection is enough.
          readinessProbe:
            httpGet:
              port: probe
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: 1
            successThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 5m
              memory: 24Mi
            limits:
              memory: 64Mi
          volumeMounts:
            - name: program
              mountPath: /etc/taskq-guard
              readOnly: true
      volumes:
        - name: program
          configMap:
            name: taskq-guard
---
# Where the guard asks: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: taskq-spare
  labels:
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: guard
spec:
  selector:
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: node
  ports:
    - name: monitoring
      port: 9091
      targetPort: monitoring
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: taskq-guard
  labels: &guard
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: guard
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: taskq
      app.kubernetes.io/component: node
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: *guard
      ports:
        - port: monitoring
