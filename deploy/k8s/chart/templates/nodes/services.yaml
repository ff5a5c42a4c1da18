{{- include "taskq.defaults" . -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "taskq.metadata" (list . "-peers" "node") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "taskq.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: client, port: 6379, targetPort: client}
    - {name: rest, port: 8080, targetPort: rest}
    - {name: grpc, port: 9090, targetPort: grpc}
    - {name: raft, port: 6380, targetPort: raft}
    - {name: monitoring, port: 9091, targetPort: monitoring}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "taskq.metadata" (list . "" "clients") | nindent 2 }}
  {{- include "taskq.optional" (dict "annotations" .Values.service.annotations) | indent 2 }}
spec:
  {{- if ne .Values.service.type "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector: {{- include "taskq.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: client, port: 6379, targetPort: client}
    - {name: rest, port: 8080, targetPort: rest}
    - {name: grpc, port: 9090, targetPort: grpc}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "taskq.metadata" (list . "-discovery" "discovery") | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector: {{- include "taskq.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: raft, port: 6380, targetPort: raft}
