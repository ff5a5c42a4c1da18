{{/* What several pods have in common. Lists are rendered as items, and may be empty. */}}

{{/* (root, values with nodeSelector, tolerations and podSecurityContext) */}}
{{- define "taskq.pod" -}}
{{- $root := first . -}}
{{- $own := last . -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- mergeOverwrite (deepCopy $root.Values.podSecurityContext) $own.podSecurityContext | toYaml | nindent 2 }}
{{- include "taskq.optional" (dict "imagePullSecrets" $root.Values.imagePullSecrets "nodeSelector" $own.nodeSelector "tolerations" $own.tolerations) }}
{{- end }}

{{/* The entries of a dict that are not empty, each on a new line. */}}
{{- define "taskq.optional" -}}
{{- range $key, $value := . }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- define "taskq.items" -}}
{{- if . }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* (root, hosts). How a client reaches the nodes. Both files are read again for each connection. */}}
{{- define "taskq.clientEnv" -}}
{{- $root := first . -}}
- name: TASKQ_URL
  value: {{ include "taskq.scheme" $root }}://{{ last . }}
{{- if $root.Values.tls.enabled }}
- name: TASKQ_CA_FILE
  value: /etc/taskq-ca/ca.crt
{{- end }}
{{- if $root.Values.keys.enabled }}
- name: TASKQ_API_KEY
  value: "@/etc/taskq-key/key"
{{- end }}
{{- end }}

{{- define "taskq.clientMounts" -}}
{{- if .Values.tls.enabled }}
- {name: authority, mountPath: /etc/taskq-ca, readOnly: true}
{{- end }}
{{- if .Values.keys.enabled }}
- {name: key, mountPath: /etc/taskq-key, readOnly: true}
{{- end }}
{{- end }}

{{/*
(root, entry of keys.clients, whether the pod starts without the Secrets). Of the certificate's
Secret a client gets only the CA: tls.key would let it act as a node.
*/}}
{{- define "taskq.clientVolumes" -}}
{{- $root := first . -}}
{{- $ca := $root.Values.tls.ca -}}
{{- if $root.Values.tls.enabled }}
- name: authority
  {{- if $ca.configMap }}
  configMap:
    name: {{ $ca.configMap | quote }}
  {{- else }}
  secret:
    secretName: {{ $ca.secret | default (include "taskq.tlsSecret" $root) | quote }}
  {{- end }}
    items: [{key: {{ quote $ca.key }}, path: ca.crt}]
    {{- if last . }}
    optional: true
    {{- end }}
{{- end }}
{{- if $root.Values.keys.enabled }}
{{- $source := include "taskq.keySource" (slice . 0 2) | fromYaml }}
- name: key
  secret:
    secretName: {{ quote $source.secret }}
    items: [{key: {{ quote $source.key }}, path: key}]
    {{- if last . }}
    optional: true
    {{- end }}
{{- end }}
{{- end }}

{{/* (root, entry of keys.clients). The Secret that has the key, and its entry. */}}
{{- define "taskq.keySource" -}}
{{- $client := get ((first .).Values.keys.clients | default dict) (last .) | default dict -}}
secret: {{ $client.existingSecret | default (print (include "taskq.name" (first .)) "-clients") | quote }}
key: {{ $client.existingSecretKey | default (last .) | quote }}
{{- end }}

{{/*
(root, env as YAML, envFrom). The environment of a container that uses S3. The Secret is optional, so that
restored nodes still start after it was deleted.
*/}}
{{- define "taskq.s3Env" -}}
{{- $s3 := (first .).Values.s3 -}}
env:
  {{- index . 1 | nindent 2 }}
  {{- with $s3.endpoint }}
  - {name: AWS_ENDPOINT_URL, value: {{ quote . }}}
  {{- end }}
  {{- with $s3.region }}
  - {name: AWS_DEFAULT_REGION, value: {{ quote . }}}
  {{- end }}
  {{- include "taskq.items" $s3.extraEnv | indent 2 }}
{{- $sources := last . }}
{{- with $s3.existingSecret }}{{ $sources = append $sources (dict "secretRef" (dict "name" . "optional" true)) }}{{ end }}
{{- include "taskq.optional" (dict "envFrom" $sources) }}
{{- end }}

{{/*
The pod of a job that administers the cluster. A dict of: root, component, args, a claim to bind, and early if
it runs before the release's Secrets are created or updated. The first node answers even if no pod is ready.
*/}}
{{- define "taskq.jobPod" -}}
{{- $values := .root.Values -}}
{{- $name := include "taskq.name" .root -}}
restartPolicy: Never
terminationGracePeriodSeconds: 5
{{ include "taskq.pod" (list .root $values) }}
containers:
  - name: {{ .component }}
    {{- include "taskq.image" (list .root $values.jobs.image) | nindent 4 }}
    args: {{- toYaml .args | nindent 6 }}
    env:
      {{- include "taskq.clientEnv" (list .root (printf "%s:6379,%s-0.%s-peers.%s.svc:6379" $name $name $name .root.Release.Namespace)) | nindent 6 }}
    terminationMessagePolicy: FallbackToLogsOnError
    securityContext: {{- toYaml $values.securityContext | nindent 6 }}
    resources: {{- toYaml $values.jobs.resources | nindent 6 }}
    volumeMounts:
      - {name: scratch, mountPath: /tmp}
      {{- include "taskq.clientMounts" .root | indent 6 }}
volumes:
  - {name: scratch, emptyDir: {}}
  {{- with .claim }}
  - {name: unbound, persistentVolumeClaim: {claimName: {{ . }}}}
  {{- end }}
  {{- include "taskq.clientVolumes" (list .root "admin" (not (empty .early))) | indent 2 }}
{{- end }}

{{/* (root, entry of workers). The entry with its defaults. */}}
{{- define "taskq.worker" -}}
{{- $worker := mergeOverwrite (deepCopy (first .).Values.workerDefaults) (deepCopy (last .)) -}}
{{- include "taskq.prune" $worker -}}
{{- include "taskq.fill" (list $worker ((first .).Files.Get "files/defaults.json" | fromJson).workerDefaults) -}}
{{- toYaml $worker -}}
{{- end }}

{{/* A size such as 1.5Gi in bytes. Kubernetes stores sizes in a form of its own, here 1536Mi. */}}
{{- define "taskq.bytes" -}}
{{- $unit := regexFind "[A-Za-z]*$" . -}}
{{- $bytes := trimSuffix $unit . | float64 -}}
{{- range until (get (dict "k" 1 "K" 1 "M" 2 "G" 3 "T" 4) (trunc 1 $unit) | int) -}}
{{- $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "i" $unit)) -}}
{{- end -}}
{{- printf "%.0f" $bytes -}}
{{- end }}
