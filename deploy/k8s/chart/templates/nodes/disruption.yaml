apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "taskq.metadata" (list . "" "node") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "taskq.selector" (list . "node") | nindent 6 }}
