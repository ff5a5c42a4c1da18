{{/*
Restores the first node, if all nodes are empty and the release was not restored before (restore.yaml).
The backup's URL is read at each attempt, so that an upgrade can correct it.
*/}}
{{- define "taskq.restoreContainer" -}}
- name: restore
  {{- include "taskq.image" (list . .Values.image) | nindent 2 }}
  args:
    - sh
    - -c
    - |
      [ -z "$RESTORED" ] && [ -n "$RESTORE_FROM" ] || exit 0
      exec taskq backup bootstrap "$RESTORE_FROM" --config /etc/taskq/taskq.yaml ${RESTORE_CLUSTER:+--cluster "$RESTORE_CLUSTER"}
  {{- include "taskq.s3Env" (list . (include "taskq.restoreEnv" .) .Values.extraEnvFrom) | nindent 2 }}
  terminationMessagePolicy: FallbackToLogsOnError
  securityContext: {{- toYaml .Values.securityContext | nindent 4 }}
  resources: {{- toYaml .Values.resources | nindent 4 }}
  volumeMounts:
    {{- include "taskq.nodeMounts" . | nindent 4 }}
    {{- include "taskq.clientMounts" . | indent 4 }}
    {{- include "taskq.items" (concat .Values.extraVolumeMounts .Values.s3.extraVolumeMounts) | indent 4 }}
{{- end }}

{{- define "taskq.restoreEnv" -}}
{{- $name := include "taskq.name" . -}}
{{ include "taskq.nodeEnv" . }}
- name: RESTORE_FROM
  valueFrom:
    configMapKeyRef: {name: {{ $name }}-members, key: restore, optional: true}
- name: RESTORE_CLUSTER
  valueFrom:
    configMapKeyRef: {name: {{ $name }}-members, key: restoreCluster, optional: true}
- name: RESTORED
  valueFrom:
    configMapKeyRef: {name: {{ $name }}-restored, key: from, optional: true}
{{- include "taskq.items" .Values.extraEnv }}
{{- end }}
