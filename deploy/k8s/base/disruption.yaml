# Pods are evicted (drained machines, autoscalers) one at a time, and only while all nodes and the
# guard are ready: see guard.yaml.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: taskq
  labels:
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: node
spec:
  maxUnavailable: 1
  # Otherwise a drain would wait for a guard that is not ready because of that same drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: taskq
    matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values: [node, guard]
