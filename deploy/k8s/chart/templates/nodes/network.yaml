{{- include "taskq.defaults" . -}}
{{- if .Values.networkPolicy.enabled }}
{{- $nodes := dict "matchLabels" (include "taskq.selector" (list . "node") | fromYaml) | toJson }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "taskq.metadata" (list . "" "node") }}
spec:
  podSelector: {{ $nodes }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector: {{ $nodes }}
      ports: [{port: raft}]
    - from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels:
              taskq-clients: allowed
      ports: [{port: client}, {port: rest}, {port: grpc}]
    {{- if ne .Values.service.type "ClusterIP" }}
    # The Service is exposed outside of Kubernetes.
    - ports: [{port: rest}, {port: grpc}]
    {{- end }}
    {{- include "taskq.items" .Values.networkPolicy.extraIngress | indent 4 }}
  egress:
    - to:
        - podSelector: {{ $nodes }}
      ports: [{port: raft}, {port: client}]
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
    {{- if .Values.networkPolicy.extraEgress }}
    {{- toYaml .Values.networkPolicy.extraEgress | nindent 4 }}
    {{- else if or .Values.restore.from (dig "webhooks" "allowed_hosts" "" .Values.config) }}
    # A policy cannot name the hosts of webhooks or S3.
    - {}
    {{- end }}
{{- with .Values.monitoring.prometheus.namespace }}
{{ include "taskq.metricsPolicy" (list $ "-monitoring" "node" (dict "namespaceSelector" (dict "matchLabels" (dict "kubernetes.io/metadata.name" .)))) }}
{{- end }}
{{- end }}

{{- /* (root, suffix, component, who may reach the monitoring port) */}}
{{- define "taskq.metricsPolicy" -}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "taskq.metadata" (initial .) }}
spec:
  podSelector:
    matchLabels: {{- include "taskq.selector" (list (first .) "node") | nindent 6 }}
  policyTypes: [Ingress]
  ingress: [{from: [{{ last . | toJson }}], ports: [{port: monitoring}]}]
{{- end }}
