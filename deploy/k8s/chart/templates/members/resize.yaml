{{- /*
Members are removed before their pods go, and added after their pods have come. A rollback runs the hooks
of the revision that it returns to, so all three jobs are always there, and decide when they run.
*/ -}}
{{- $timeout := list "--timeout" (printf "%ds" (int .Values.jobs.timeoutSeconds)) }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "taskq.metadata" (list . "-remove-members" "resize") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  ttlSecondsAfterFinished: 86400
  {{- include "taskq.resize" (dict "root" . "options" (prepend $timeout "--only-remove") "early" true) | nindent 2 }}
---
{{- /*
Not a hook: `--wait` runs those only when all pods are ready, and a pod is ready only as a member. A Job
cannot be changed, so each revision has its own.
*/}}
{{- $spec := include "taskq.resize" (dict "root" . "options" (list "--timeout" (ternary "30m" "24h" (empty .Values.restore.from)))) }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "taskq.metadata" (list . (print "-resize-" (print .Release.Revision $spec | sha256sum | trunc 8)) "resize") | nindent 2 }}
spec:
  {{- $spec | nindent 2 }}
---
{{- /* Makes Helm wait for the members, and show why they have not come. */}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "taskq.metadata" (list . "-await-members" "resize") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ if .Values.restore.from }}post-install,{{ end }}post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  ttlSecondsAfterFinished: 86400
  {{- include "taskq.resize" (dict "root" . "options" $timeout) | nindent 2 }}
