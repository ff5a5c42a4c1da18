{{- include "taskq.defaults" . -}}
{{- /* Generated values are taken from the existing Secret, if there is one. */ -}}
{{- $name := include "taskq.name" . }}
{{- if not (or .Values.tls.enabled .Values.raftSecret.existingSecret) }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace (print $name "-raft")).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "taskq.metadata" (list . "-raft" "node") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  secret: {{ $kept.secret | default (randAlphaNum 43 | b64enc) | quote }}
{{- end }}
{{- if .Values.keys.enabled }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace (print $name "-clients")).data | default dict }}
{{- $keys := dict }}
{{- range $key, $client := .Values.keys.clients }}
{{- if and $client (not (or $client.existingSecret $client.hash)) }}
{{- $_ := set $keys $key (get $kept $key | default (print "tq_" (randAlphaNum 32) | b64enc)) }}
{{- end }}
{{- end }}
{{- if $keys }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "taskq.metadata" (list . "-clients" "clients") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data: {{- toYaml $keys | nindent 2 }}
{{- end }}
{{- end }}
