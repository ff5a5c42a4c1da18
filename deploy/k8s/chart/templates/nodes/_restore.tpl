{{/*
Restores the first node if all nodes are empty. The backup's URL is read at each attempt, so that an upgrade can correct it.

If the release has already run with this URL (restore.yaml), the backup may be outdated, so the node neither restores it nor
starts empty. `bootstrap` tells whether all nodes are empty: only then does it open its file, and fail for a missing one.
*/}}
{{- define "taskq.restoreContainer" -}}
- name: restore
  {{- include "taskq.image" (list . .Values.image) | nindent 2 }}
  args:
    - sh
    - -c
    - |
      [ -n "$RESTORE_FROM" ] || exit 0
      if [ "$RESTORED" = "$RESTORE_FROM" ]; then
        taskq backup bootstrap /no-backup-chosen --config /etc/taskq/taskq.yaml >/dev/null && exit 0
        echo "Refusing to start an empty cluster: this release has already run with restore.from=$RESTORE_FROM." >&2
        echo 'To restore from there, run: kubectl -n {{ .Release.Namespace }} delete configmap {{ include "taskq.name" . }}-restored' >&2
        echo 'Or set restore.from to another backup, or unset it to start without tasks.' >&2
        exit 1
      fi
      exec taskq backup bootstrap "$RESTORE_FROM" --config /etc/taskq/taskq.yaml ${RESTORE_CLUSTER:+--cluster "$RESTORE_CLUSTER"} ${RESTORE_RAISE_LEVEL:+--yes}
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
- name: RESTORE_RAISE_LEVEL
  valueFrom:
    configMapKeyRef: {name: {{ $name }}-members, key: restoreRaiseLevel, optional: true}
- name: RESTORED
  valueFrom:
    configMapKeyRef: {name: {{ $name }}-restored, key: from, optional: true}
{{- include "taskq.items" .Values.extraEnv }}
{{- end }}
