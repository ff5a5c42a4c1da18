{{- include "taskq.defaults" . -}}
{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
{{- $name := include "taskq.name" . }}
{{- $env := include "taskq.clientEnv" (list . (print $name ":6379")) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "taskq.metadata" (list . "-backup" "backup") | nindent 2 }}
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
      template:
        metadata:
          labels: {{- include "taskq.labels" (list . "backup" $backup.podLabels) | nindent 12 }}
          {{- include "taskq.optional" (dict "annotations" $backup.podAnnotations) | indent 10 }}
        spec:
          restartPolicy: Never
          {{- include "taskq.pod" (list . .Values) | nindent 10 }}
          {{- include "taskq.optional" (dict "serviceAccountName" (include "taskq.serviceAccount" .)) | indent 10 }}
          containers:
            - name: backup
              {{- include "taskq.image" (list . .Values.jobs.image) | nindent 14 }}
              args: [taskq, backup, create, {{ print ($backup.to | default "/backups" | trimSuffix "/") "/" | quote }}, --keep, "{{ int $backup.keep }}"]
              {{- if $backup.to }}
              {{- include "taskq.s3Env" (list . $env list) | nindent 14 }}
              {{- else }}
              env: {{- $env | nindent 16 }}
              {{- end }}
              securityContext: {{- toYaml .Values.securityContext | nindent 16 }}
              resources: {{- toYaml $backup.resources | nindent 16 }}
              volumeMounts:
                {{- if $backup.to }}
                {{- include "taskq.items" .Values.s3.extraVolumeMounts | indent 16 }}
                {{- else }}
                - {name: backups, mountPath: /backups}
                {{- end }}
                {{- include "taskq.clientMounts" . | indent 16 }}
          volumes:
            {{- if $backup.to }}
            {{- include "taskq.items" .Values.s3.extraVolumes | indent 12 }}
            {{- else }}
            - name: backups
              persistentVolumeClaim:
                claimName: {{ $backup.persistence.existingClaim | default (print $name "-backups") | quote }}
            {{- end }}
            {{- include "taskq.clientVolumes" (list . "admin" false) | indent 12 }}
{{- if not (or $backup.to $backup.persistence.existingClaim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "taskq.metadata" (list . "-backups" "backup") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- include "taskq.optional" (dict "storageClassName" $backup.persistence.storageClass) | indent 2 }}
  resources:
    requests:
      storage: {{ $backup.persistence.size }}
{{- end }}
{{- end }}
