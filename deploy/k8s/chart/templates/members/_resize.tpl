{{/* The spec of a Job that runs `taskq cluster resize`. A dict of: root, options, early, claim. */}}
{{- define "taskq.resize" -}}
{{- $values := .root.Values -}}
{{- $args := concat (list "taskq" "cluster" "resize" (toString $values.replicas) "--name" (include "taskq.name" .root)) .options -}}
{{- if and .early $values.keys.enabled -}}
{{- /* The upgrade that enables keys has not created them yet, and the nodes ask for none. */ -}}
{{- $args = concat (list "sh" "-c" `[ -e "${TASKQ_API_KEY#@}" ] || unset TASKQ_API_KEY; exec "$@"` "-") $args -}}
{{- else if not .early -}}
{{- /* Also without keys: the nodes ask for one until the upgrade that disables keys has restarted them. */ -}}
{{- $args = concat (list "sh" "-c" (.root.Files.Get "files/retry.sh") "-") $args -}}
{{- end -}}
{{- if and $values.restore.from (not .early) -}}
{{- /* Helm shows only this log. */ -}}
{{- $hint := printf "If no node starts, see why the restore fails: kubectl -n %s logs %s-0 -c restore" .root.Release.Namespace (include "taskq.name" .root) -}}
{{- $args = concat (list "sh" "-c" (printf `echo %s; exec "$@"` (squote $hint)) "-") $args -}}
{{- end -}}
backoffLimit: 0
# An eviction is not a failure.
podFailurePolicy:
  rules:
    - action: Ignore
      onPodConditions: [{type: DisruptionTarget, status: "True"}]
template:
  metadata:
    labels: {{- include "taskq.labels" (list .root "resize" dict) | nindent 6 }}
    {{- include "taskq.optional" (dict "annotations" $values.jobs.podAnnotations) | indent 4 }}
  spec:
    {{- include "taskq.jobPod" (dict "root" .root "component" "resize" "args" $args "early" .early "claim" .claim) | nindent 4 }}
{{- end }}
