{{- include "taskq.defaults" . -}}
apiVersion: v1
kind: Service
{{ include "taskq.metadata" (list . "-peers" "node") }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "taskq.selector" (list . "node") | nindent 4 }}
  ports:
    {{- include "taskq.clientPorts" . | indent 4 }}
    - {name: raft, port: 6380, targetPort: raft, appProtocol: tcp}
    - {name: monitoring, port: 9091, targetPort: monitoring, appProtocol: {{ include "taskq.monitoringScheme" . | default "http" | lower }}}
---
apiVersion: v1
kind: Service
{{ include "taskq.metadata" (list . "" "clients") }}
  {{- include "taskq.optional" (dict "annotations" .Values.service.annotations) | indent 2 }}
spec:
  {{- if ne .Values.service.type "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector: {{- include "taskq.selector" (list . "node") | nindent 4 }}
  ports:
    {{- include "taskq.clientPorts" . | indent 4 }}
---
apiVersion: v1
kind: Service
{{ include "taskq.metadata" (list . "-discovery" "discovery") }}
spec:
  publishNotReadyAddresses: true
  selector: {{- include "taskq.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: raft, port: 6380, targetPort: raft, appProtocol: tcp}

{{- define "taskq.clientPorts" }}
- {name: client, port: 6379, targetPort: client, appProtocol: tcp}
- {name: rest, port: 8080, targetPort: rest, appProtocol: {{ ternary "https" "http" .Values.tls.enabled }}}
- {name: grpc, port: 9090, targetPort: grpc, appProtocol: {{ ternary "tls" "kubernetes.io/h2c" .Values.tls.enabled }}}
{{- end }}
