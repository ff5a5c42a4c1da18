{{/*
(map, patch). Merges the patch into the map. Items of lists that have a name, such as containers and volumes,
are merged with the item of that name, or added; new init containers run first. Other lists are replaced. Null changes nothing.
*/}}
{{- define "taskq.patch" -}}
{{- $target := first . -}}
{{- range $key, $new := last . -}}
{{- $old := get $target $key -}}
{{- if kindIs "map" $new -}}
{{- include "taskq.patch" (list (get (set $target $key ($old | default dict)) $key) $new) -}}
{{- else if and $old (has $key (list "containers" "initContainers" "env" "ports" "volumes" "volumeMounts" "imagePullSecrets")) -}}
{{- $id := get (dict "volumeMounts" "mountPath" "ports" "containerPort") $key | default "name" -}}
{{- $added := list -}}
{{- range $item := $new -}}
{{- $same := dict -}}
{{- range $old }}{{ if eq (toString (get . $id)) (toString (get $item $id)) }}{{ $same = . }}{{ end }}{{ end -}}
{{- if not $same }}{{ $added = append $added $same }}{{ end -}}
{{- /* A variable or a volume has only one source. */ -}}
{{- if has $key (list "env" "volumes") }}{{ range keys $same }}{{ if not (hasKey $item .) }}{{ $_ := unset $same . }}{{ end }}{{ end }}{{ end -}}
{{- include "taskq.patch" (list $same $item) -}}
{{- end -}}
{{- $_ := set $target $key (ternary (concat $added $old) (concat $old $added) (eq $key "initContainers")) -}}
{{- else if not (kindIs "invalid" $new) -}}
{{- $_ := set $target $key $new -}}
{{- end -}}
{{- end -}}
{{- end }}
