{{- include "taskq.defaults" . -}}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
{{ include "taskq.metadata" (list . (include "taskq.serviceAccount" .) "node") }}
  {{- include "taskq.optional" (dict "annotations" .Values.serviceAccount.annotations) | indent 2 }}
automountServiceAccountToken: false
{{- end }}
