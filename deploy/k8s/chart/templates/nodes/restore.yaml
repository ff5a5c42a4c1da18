{{- include "taskq.defaults" . -}}
{{- /*
Records outside of the volumes that the restore is done, so that not even the loss of all volumes repeats it.
Helm creates the first ConfigMap when the cluster has all its members. The second takes its place and is
deleted at once, which is the only way to make Helm delete a hook later.
*/ -}}
{{- with .Values.restore.from }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "taskq.metadata" (list $ "-restored" "node") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation
data:
  from: {{ quote . }}
{{- if include "taskq.isLive" $ }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "taskq.metadata" (list $ "-restored" "node") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,post-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- end }}
