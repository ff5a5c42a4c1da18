{{- include "taskq.defaults" . -}}
{{- /*
Members are removed before their pods go, and added after their pods have come. A rollback runs the hooks
of the revision that it returns to, so all three jobs are always there, and decide when they run.

The second Job must run at each upgrade and rollback, but a Job can be neither changed nor restarted. So the
first one has its name, and deletes it; Helm then creates it again. A new name for each revision would make
the rollback of a refused upgrade fail, because Helm does not expect the old Job to exist. Other tools do not
accept two objects of one name, and get a name that follows the spec.
*/ -}}
{{- $live := include "taskq.isLive" . }}
{{- $timeout := list "--timeout" (printf "%ds" (int .Values.jobs.timeoutSeconds)) }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "taskq.metadata" (list . (ternary "-remove-members" "-resize" (empty $live)) "resize") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  ttlSecondsAfterFinished: 86400
  {{- include "taskq.resize" (dict "root" . "options" (prepend $timeout "--only-remove") "early" true) | nindent 2 }}
---
{{- /*
Not a hook: `--wait` runs those only when all pods are ready, and a pod is ready only as a member. `--wait` also
waits for the claim of the backups, which most storage classes bind only when a pod has it as a volume.
*/}}
{{- $claim := "" }}
{{- if and .Values.backup.enabled (not (or .Values.backup.to .Values.backup.persistence.existingClaim)) }}
{{- $claim = print (include "taskq.name" .) "-backups" }}
{{- if dig "spec" "volumeName" "" (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim) }}{{ $claim = "" }}{{ end }}
{{- end }}
{{- $spec := include "taskq.resize" (dict "root" . "claim" $claim "options" (list "--timeout" (ternary "30m" "24h" (empty .Values.restore.from)))) }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "taskq.metadata" (list . (ternary (print "-resize-" (sha256sum $spec | trunc 8)) "-resize" (empty $live)) "resize") | nindent 2 }}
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
