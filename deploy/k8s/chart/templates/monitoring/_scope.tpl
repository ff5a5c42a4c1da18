{{/* (PromQL, label matchers). Adds the matchers to every series of taskq in the query. */}}
{{- define "taskq.scoped" -}}
{{- $query := regexReplaceAll `\b(tq_\w+)\b(?:\{([^}]*)\})?` (first .) (print "${1}{" (replace "$" "$$" (last .)) ",${2}}") -}}
{{- replace ",}" "}" $query -}}
{{- end }}
