{{- include "taskq.defaults" . -}}
{{- /*
Members are removed before their pods go. A rollback runs the hook of the revision that it returns to, so the
hook is always there, and decides when it runs. files/members.py explains the map.

It runs before the release's Secrets are made: at the first sync of Argo CD, and in the upgrade that enables keys.
*/ -}}
{{- define "taskq.shrink" -}}
[ -e "${TASKQ_API_KEY#@}" ] || unset TASKQ_API_KEY
[ -e "$TASKQ_CA_FILE" ] || unset TASKQ_CA_FILE
taskq maps set taskq.chart replicas {{ .Values.replicas }} --ttl 24h
taskq cluster resize {{ .Values.replicas }} --name {{ include "taskq.name" . }} --only-remove --timeout {{ int .Values.jobs.timeoutSeconds }}s && exit
taskq maps set taskq.chart replicas 0 --ttl 24h >/dev/null 2>&1
exit 1
{{- end }}
{{ include "taskq.hook" (dict "root" . "name" "-remove-members" "events" "pre-upgrade,pre-rollback" "script" (include "taskq.shrink" .) "early" true) }}
