{{- include "taskq.defaults" . -}}
{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
{{- $own := merge (pick .Values "nodeSelector" "tolerations") (dict "image" .Values.jobs.image "serviceAccountName" (include "taskq.serviceAccount" .)) $backup }}
{{- with and $backup.to (include "taskq.s3Env" (list . "" list) | fromYaml) }}
{{- $_ := merge $own (dict "extraEnv" .env "extraEnvFrom" .envFrom) }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
{{ include "taskq.metadata" (list . "-backup" "backup") }}
spec:
  schedule: {{ quote $backup.schedule }}
  {{- include "taskq.optional" (pick $backup "timeZone") | indent 2 }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  successfulJobsHistoryLimit: 3
  failedJobsHistoryLimit: 3
  jobTemplate:
    metadata:
      labels: {{- include "taskq.labels" (list . "backup" dict) | nindent 8 }}
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: {{ int $backup.timeoutSeconds }}
      template: {{- include "taskq.pod" (dict "root" . "component" "backup" "own" $own "spec" (include "taskq.backupSpec" .)) | nindent 8 }}
{{- if not (or $backup.to $backup.persistence.existingClaim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
{{ include "taskq.metadata" (list . "-backups" "backup" $backup.persistence.labels) }}
  annotations: {{- include "taskq.keep" . | indent 4 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- include "taskq.optional" (dict "storageClassName" $backup.persistence.storageClass) | indent 2 }}
  resources:
    requests:
      storage: {{ $backup.persistence.size }}
---
{{- /*
`--wait` and Argo CD wait for the claim, which most storage classes bind only when a pod has it as a volume.
A Job cannot be changed, so its name follows its pod, and the revision, in which a post-renderer may change that.
*/}}
{{- $pod := include "taskq.jobPod" (dict "root" . "component" "bind" "script" "true" "claim" (print (include "taskq.name" .) "-backups")) }}
apiVersion: batch/v1
kind: Job
{{ include "taskq.metadata" (list . (print "-bind-" (print $pod .Release.Revision | sha256sum | trunc 8)) "bind") }}
spec:
  template: {{- $pod | nindent 4 }}
{{- end }}
{{- end }}

{{- define "taskq.backupSpec" }}
{{- $backup := .Values.backup }}
restartPolicy: Never
containers:
  - name: backup
    args: [taskq, backup, create, {{ print ($backup.to | default "/backups" | trimSuffix "/") "/" | quote }}, --keep, "{{ int $backup.keep }}"]
{{- if $backup.to }}
    volumeMounts: {{ toJson .Values.s3.extraVolumeMounts }}
volumes: {{ toJson .Values.s3.extraVolumes }}
{{- else }}
    volumeMounts: [{name: backups, mountPath: /backups}]
volumes:
  - name: backups
    persistentVolumeClaim:
      claimName: {{ $backup.persistence.existingClaim | default (print (include "taskq.name" .) "-backups") | quote }}
{{- end }}
{{- end }}
