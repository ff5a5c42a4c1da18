{{/* The nodes' taskq.yaml. */}}
{{- define "taskq.settings" -}}
{{- $own := dict "broker" (dict "host" "::") "persistence" (dict "data_dir" "/var/lib/taskq/data") "raft" (dict "enabled" true) -}}
{{- if .Values.tls.enabled -}}
{{- $files := dict "cert_file" "/etc/taskq-tls/tls.crt" "key_file" "/etc/taskq-tls/tls.key" -}}
{{- $_ := merge $own (dict "raft" (merge (dict "ca_file" "/etc/taskq-ca/ca.crt") $files) "api" (merge (dict "enable_tls" true) $files)) -}}
{{- end -}}
{{- if not (or .Values.keys.enabled (eq .Values.clusterDomain "cluster.local")) -}}
{{- /* Without keys, the REST port refuses a host name that may be public. */ -}}
{{- $host := printf "%s.%s.svc.%s" (include "taskq.name" .) .Release.Namespace .Values.clusterDomain -}}
{{- $_ := merge $own (dict "api" (dict "host_names" (list $host))) -}}
{{- end -}}
{{- mergeOverwrite $own .Values.config | toYaml -}}
{{- end }}

{{/* HTTPS if the monitoring port uses it, otherwise nothing. */}}
{{- define "taskq.monitoringScheme" -}}
{{- if has (dig "monitoring" "enable_tls" false .Values.config | toString | lower) (list "true" "yes" "on" "1") }}HTTPS{{ end -}}
{{- end }}

{{/*
Starts a node with API keys. The keys are hashed here, because a template cannot read a Secret
under `helm template`, or one that is created with the release.
*/}}
{{- define "taskq.startWithKeys" -}}
keys=
accept() { keys="$keys${keys:+, }{name: \"$1\", role: $2, queues: $3, hash: \"$4\"}"; }
accept_file() {
  key=$(tr -d '[:space:]' < "/etc/taskq-keys/$1")
  [ ${#key} -ge 16 ] || { echo "The key of keys.clients.$1 must have at least 16 characters." >&2; exit 1; }
  accept "$@" "sha256:$(printf %s "$key" | sha256sum | cut -c 1-64)"
}
{{- range $name, $client := .Values.keys.clients }}
{{- if $client }}
{{ ternary "accept_file" "accept" (empty $client.hash) }} {{ $name }} {{ $client.role }} {{ $client.queues | default "*" | quote | squote }}{{ with $client.hash }} {{ . }}{{ end }}
{{- end }}
{{- end }}
export TASKQ_AUTH__ENABLED=true TASKQ_AUTH__API_KEYS="[$keys]"
exec tq-broker --config /etc/taskq/taskq.yaml
{{- end }}

{{- define "taskq.nodeEnv" -}}
{{- $name := include "taskq.name" . -}}
- name: POD_NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
- name: TASKQ_RAFT__NODE_ID
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: TASKQ_RAFT__ADVERTISE
  value: $(TASKQ_RAFT__NODE_ID).{{ $name }}-peers:6380
- name: TASKQ_BROKER__ADVERTISE
  value: $(TASKQ_RAFT__NODE_ID).{{ $name }}-peers.$(POD_NAMESPACE).svc:6379
- name: TASKQ_DISCOVERY
  value: {{ $name }}-discovery:6380
- name: TASKQ_RAFT__PEERS
  valueFrom:
    configMapKeyRef:
      name: {{ $name }}-members
      key: peers
{{- if not .Values.tls.enabled }}
- name: TASKQ_RAFT__SECRET
  valueFrom:
    secretKeyRef:
      name: {{ .Values.raftSecret.existingSecret | default (print $name "-raft") | quote }}
      key: {{ ternary "secret" .Values.raftSecret.existingSecretKey (empty .Values.raftSecret.existingSecret) | quote }}
{{- end }}
{{- end }}

{{- define "taskq.nodeMounts" -}}
- {name: data, mountPath: /var/lib/taskq}
- {name: settings, mountPath: /etc/taskq, readOnly: true}
{{- if .Values.tls.enabled }}
- {name: tls, mountPath: /etc/taskq-tls, readOnly: true}
{{- end }}
{{- if .Values.keys.enabled }}
- {name: keys, mountPath: /etc/taskq-keys, readOnly: true}
{{- end }}
{{- end }}
