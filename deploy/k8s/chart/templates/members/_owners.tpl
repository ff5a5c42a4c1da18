{{/*
(managedFields). If Helm applies the object on the server and others own spec.replicas: a JSON patch that
ends their ownership. A template cannot see --force-conflicts, so that option would not lift a refusal.
*/}}
{{- define "taskq.disown" -}}
{{- $applies := false -}}
{{- $patch := list -}}
{{- range $index, $entry := . -}}
{{- if and (eq $entry.manager "helm") (eq $entry.operation "Apply") -}}
{{- $applies = true -}}
{{- else if hasKey (dig "fieldsV1" "f:spec" dict $entry) "f:replicas" -}}
{{- $patch = append $patch (dict "op" "remove" "path" (printf "/metadata/managedFields/%d/fieldsV1/f:spec/f:replicas" $index)) -}}
{{- end -}}
{{- end -}}
{{- if and $applies $patch }}{{ toJson $patch }}{{ end -}}
{{- end }}
