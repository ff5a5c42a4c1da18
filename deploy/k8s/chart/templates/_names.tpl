{{/*
The beginning of all names. It is valid for a Service, and leaves room for the longest suffix.
A name that had to be changed for that ends in a hash, so that two releases never share it.
*/}}
{{- define "taskq.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-taskq") (contains "taskq" .Release.Name) -}}
{{- with .Values.nameOverride }}{{ $name = print $.Release.Name "-" . }}{{ end -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- if regexMatch "^[a-z][-a-z0-9]{0,39}$" $name -}}
{{- $name -}}
{{- else -}}
{{- $valid := regexReplaceAll "^([0-9])" (replace "." "-" $name) "taskq-${1}" -}}
{{- $valid | trunc 33 | trimAll "-" }}-{{ sha256sum $name | trunc 6 -}}
{{- end -}}
{{- end }}

{{/* (root, key of workers). KEDA puts nine characters before it, and allows 63. */}}
{{- define "taskq.workerName" -}}
{{- $name := printf "%s-worker-%s" (include "taskq.name" (first .)) (last .) -}}
{{- if le (len $name) 54 }}{{ $name }}{{ else }}{{ $name | trunc 47 | trimAll "-" }}-{{ sha256sum $name | trunc 6 }}{{ end -}}
{{- end }}

{{/* (root, component) */}}
{{- define "taskq.selector" -}}
{{- $component := last . -}}
{{- $name := (first .).Values.nameOverride | default "taskq" -}}
app.kubernetes.io/name: {{ ternary $name (print $name "-" $component) (has $component (list "node" "clients" "discovery" "guard" "monitoring")) | quote }}
app.kubernetes.io/component: {{ $component }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
{{- end }}

{{/* (root, component, more labels). Without the chart's version, which would restart pods. */}}
{{- define "taskq.labels" -}}
{{- $root := first . -}}
{{- merge (include "taskq.selector" (slice . 0 2) | fromYaml) (deepCopy (last .)) $root.Values.commonLabels | toYaml -}}
{{- end }}

{{/* (root, name or its suffix, component[, more labels]) */}}
{{- define "taskq.metadata" -}}
{{- $root := first . -}}
{{- $name := index . 1 -}}
metadata:
  name: {{ if or (not $name) (hasPrefix "-" $name) }}{{ include "taskq.name" $root }}{{ end }}{{ $name }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels:
    {{- include "taskq.labels" (list $root (index . 2) (ternary (last .) dict (eq (len .) 4))) | nindent 4 }}
    app.kubernetes.io/managed-by: {{ $root.Release.Service }}
    helm.sh/chart: {{ printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" }}
{{- end }}

{{/* (root, image). The nodes' image fills in for an image without a repository. */}}
{{- define "taskq.image" -}}
{{- $root := first . -}}
{{- $image := last . -}}
{{- if not (or $image.repository $image.tag $image.digest) }}{{ $image = $root.Values.image }}{{ end -}}
{{- if not (or (kindIs "string" $image.tag) (kindIs "invalid" $image.tag)) -}}
{{- fail "An image's tag must be a string, because YAML reads 1.10 as 1.1. Put it in quotes, or use --set-string." -}}
{{- end -}}
{{- $repository := $image.repository | default $root.Values.image.repository -}}
{{- with and $root.Values.useGlobal ($root.Values.global).imageRegistry -}}
{{- $repository = print (trimSuffix "/" .) "/" (regexReplaceAll `^([^/]*[.:][^/]*|localhost)/` (trimPrefix (print (trimSuffix "/" .) "/") $repository) "") -}}
{{- end -}}
image: {{ ternary (print $repository "@" $image.digest) (print $repository ":" ($image.tag | default $root.Chart.AppVersion)) (not (empty $image.digest)) | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
{{- end }}

{{- define "taskq.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (ternary (include "taskq.name" .) "" .Values.serviceAccount.create) -}}
{{- end }}

{{- define "taskq.tlsSecret" -}}
{{- .Values.tls.existingSecret | default (print (include "taskq.name" .) "-tls") -}}
{{- end }}

{{- define "taskq.scheme" -}}
{{- ternary "taskqs" "taskq" .Values.tls.enabled -}}
{{- end }}

{{/* The label matchers for the metrics of this release. */}}
{{- define "taskq.series" -}}
namespace="{{ .Release.Namespace }}",job="{{ include "taskq.name" . }}-peers"
{{- end }}

{{/* The annotations of an object that neither Helm nor Argo CD may delete. */}}
{{- define "taskq.keep" }}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
argocd.argoproj.io/compare-options: IgnoreExtraneous
{{- end }}
