{{- include "taskq.defaults" . -}}
{{- if .Values.monitoring.enabled }}
{{- $monitoring := .Values.monitoring }}
{{- $name := include "taskq.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "taskq.metadata" (list . "" "monitoring" $monitoring.labels) }}
spec:
  selector:
    matchLabels: {{- include "taskq.selector" (list . "node") | nindent 6 }}
  endpoints:
    - port: monitoring
      interval: {{ $monitoring.interval }}
      {{- if include "taskq.monitoringScheme" . }}
      {{- $ca := .Values.tls.ca }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}
        ca:
          {{ ternary "secret" "configMap" (empty $ca.configMap) }}:
            name: {{ $ca.configMap | default $ca.secret | default (include "taskq.tlsSecret" .) | quote }}
            key: {{ quote $ca.key }}
      {{- end }}
{{- with $monitoring.prometheus.serviceAccount }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "taskq.metadata" (list $ "-prometheus" "monitoring") }}
rules:
  - apiGroups: [""]
    resources: [services, endpoints, pods]
    verbs: [get, list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "taskq.metadata" (list $ "-prometheus" "monitoring") }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-prometheus
subjects:
  - kind: ServiceAccount
    name: {{ quote . }}
    namespace: {{ quote $monitoring.prometheus.namespace }}
{{- end }}
{{- end }}
