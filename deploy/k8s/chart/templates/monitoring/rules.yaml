{{- include "taskq.defaults" . -}}
{{- /* The alerts, limited to this release. */ -}}
{{- if and .Values.monitoring.enabled .Values.monitoring.rules.enabled }}
{{- $name := include "taskq.name" . }}
{{- $series := include "taskq.series" . }}
{{- $disabled := .Values.monitoring.rules.disabled }}
{{- $unknown := $disabled }}
{{- $groups := list }}
{{- range $group := (.Files.Get "monitoring/rules.yaml" | fromYaml).spec.groups }}
{{- $rules := list }}
{{- range $rule := $group.rules }}
{{- $unknown = without $unknown $rule.alert }}
{{- $expr := regexReplaceAll `job="taskq-peers"(,namespace="taskq")?` $rule.expr $series }}
{{- $expr = replace `cronjob="taskq-backup"` (printf `namespace="%s",cronjob="%s-backup"` $.Release.Namespace $name) $expr }}
{{- $_ := set $rule "expr" (include "taskq.scoped" (list $expr $series)) }}
{{- $_ := set $rule.labels "taskq" $name }}
{{- range $key, $text := $rule.annotations }}
{{- $_ := set $rule.annotations $key (regexReplaceAll `\btaskq-(\d|peers|tls|backup|guard)` $text (print $name "-${1}")) }}
{{- end }}
{{- if not (has $rule.alert $disabled) }}{{ $rules = append $rules $rule }}{{ end }}
{{- end }}
{{- if $rules }}{{ $groups = append $groups (set $group "rules" $rules) }}{{ end }}
{{- end }}
{{- with $unknown }}{{ fail (printf "monitoring.rules.disabled: there is no alert %s." (first .)) }}{{ end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "taskq.metadata" (list . "" "monitoring" .Values.monitoring.labels) }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}
