{{- include "taskq.defaults" . -}}
{{- /* Read when a container starts, so a change restarts no pod. */ -}}
{{- $name := include "taskq.name" . }}
{{- $peers := list }}
{{- range until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%s-%d=%s-%d.%s-peers:6380" $name . $name . $name) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
{{ include "taskq.metadata" (list . "-members" "node") }}
data:
  peers: {{ join "," $peers }}
  {{- with .Values.restore.from }}
  restore: {{ quote . }}
  restoreCluster: {{ quote $.Values.restore.cluster }}
  {{- if $.Values.restore.raiseLevel }}
  restoreRaiseLevel: "true"
  {{- end }}
  {{- end }}
