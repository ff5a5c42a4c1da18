{{- include "taskq.defaults" . -}}
{{- /* The dashboard, limited to this release. */ -}}
{{- if and .Values.monitoring.enabled .Values.monitoring.dashboard.enabled }}
{{- $name := include "taskq.name" . }}
{{- $dashboard := .Files.Get "monitoring/dashboard.json" | replace "taskq-peers" (print $name "-peers") | fromJson }}
{{- $_ := set $dashboard "title" (printf "taskq: %s/%s" .Release.Namespace $name) }}
{{- $_ := set $dashboard "uid" (print "taskq-" (sha256sum $dashboard.title | trunc 16)) }}
{{- range $dashboard.templating.list }}
{{- if eq .name "namespace" }}{{ $_ := set . "regex" (printf "/^%s$/" $.Release.Namespace) }}{{ end }}
{{- end }}
{{- range $dashboard.panels }}
{{- range .targets }}
{{- $_ := set . "expr" (include "taskq.scoped" (list .expr (printf `job="%s-peers"` $name))) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
{{ include "taskq.metadata" (list . "-dashboard" "monitoring" .Values.monitoring.dashboard.labels) }}
  {{- include "taskq.optional" (pick .Values.monitoring.dashboard "annotations") | indent 2 }}
data:
  {{ .Release.Namespace }}-{{ $name }}.json: {{ toJson $dashboard | quote }}
{{- end }}
