{{- include "taskq.defaults" . -}}
{{- /*
Generated values are taken from the existing Secret. `helm template`, which Argo CD uses, cannot look that up,
and finds no list either. Its Secrets are immutable, so that the next sync fails instead of replacing them.
So is any new Raft secret. Helm itself must be able to add keys, and to roll back.
*/ -}}
{{- $secrets := dict "raft" dict "clients" dict }}
{{- if not (or .Values.tls.enabled .Values.raftSecret.existingSecret) }}
{{- $_ := set $secrets.raft "secret" (randAlphaNum 43) }}
{{- end }}
{{- range $key, $client := .Values.keys.clients }}
{{- if and $.Values.keys.enabled $client (not (or $client.existingSecret $client.hash)) }}
{{- $_ := set $secrets.clients $key (print "tq_" (randAlphaNum 32)) }}
{{- end }}
{{- end }}
{{- range $suffix, $generated := $secrets }}
{{- if $generated }}
{{- $kept := lookup "v1" "Secret" $.Release.Namespace (print (include "taskq.name" $) "-" $suffix) }}
---
apiVersion: v1
kind: Secret
{{ include "taskq.metadata" (list $ (print "-" $suffix) (replace "raft" "node" $suffix)) }}
  annotations: {{- include "taskq.keep" . | indent 4 }}
{{- if or $kept.immutable (and (not $kept) (eq $suffix "raft")) (not (lookup "apps/v1" "StatefulSet" $.Release.Namespace "")) }}
immutable: true
{{- end }}
data:
  {{- range $key, $value := $generated }}
  {{ quote $key }}: {{ dig "data" $key "" $kept | default (b64enc $value) | quote }}
  {{- end }}
{{- end }}
{{- end }}
