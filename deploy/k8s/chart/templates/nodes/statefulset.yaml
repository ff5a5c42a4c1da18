{{- include "taskq.defaults" . -}}
{{- /*
base/statefulset.yaml has the reasons for what both have in common.

Nothing in the pod's template depends on `replicas`, so a change of it restarts no pod. The settings are
in the template, not in a ConfigMap: while wrong ones are rolled out, the other pods can still restart.
*/ -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "taskq.metadata" (list . "" "node") }}
spec:
  serviceName: {{ include "taskq.name" . }}-peers
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {{- include "taskq.selector" (list . "node") | nindent 6 }}
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  {{- $annotations := dict "taskq/settings" (include "taskq.settings" .) "kubectl.kubernetes.io/default-container" "taskq" }}
  {{- $own := set (omit .Values "affinity") "serviceAccountName" (include "taskq.serviceAccount" .) }}
  template: {{- include "taskq.pod" (dict "root" . "component" "node" "own" $own "annotations" $annotations "hosts" "localhost:6379" "spec" (include "taskq.nodeSpec" .)) | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- include "taskq.optional" (pick .Values.persistence "annotations" "labels") | indent 8 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- include "taskq.optional" (dict "storageClassName" .Values.persistence.storageClass) | indent 8 }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}

{{- define "taskq.nodeSpec" }}
{{- $selector := include "taskq.selector" (list . "node") | fromYaml }}
{{- $scheme := include "taskq.monitoringScheme" . }}
terminationGracePeriodSeconds: 60
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
{{- $apart := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) }}
{{- if eq .Values.antiAffinity "required" }}
{{- $apart = dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}
{{- end }}
affinity: {{- set (deepCopy .Values.affinity) "podAntiAffinity" (.Values.affinity.podAntiAffinity | default $apart) | toYaml | nindent 2 }}
{{- if not .Values.topologySpreadConstraints }}
topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway, labelSelector: {{ toJson $term.labelSelector }}}
{{- end }}
{{- if .Values.restore.from }}
initContainers:
  {{- include "taskq.restoreContainer" . | nindent 2 }}
{{- end }}
containers:
  - name: taskq
    {{- if .Values.keys.enabled }}
    args: [sh, -ec, {{ include "taskq.startWithKeys" . | println | quote }}]
    {{- else }}
    args: [tq-broker, --config, /etc/taskq/taskq.yaml]
    {{- end }}
    terminationMessagePolicy: FallbackToLogsOnError
    env: {{- include "taskq.nodeEnv" . | nindent 6 }}
    ports:
      - {name: client, containerPort: 6379}
      - {name: rest, containerPort: 8080}
      - {name: grpc, containerPort: 9090}
      - {name: raft, containerPort: 6380}
      - {name: monitoring, containerPort: 9091}
    startupProbe:
      httpGet: {path: /startupz, port: monitoring{{ with $scheme }}, scheme: {{ . }}{{ end }}}
      periodSeconds: 1
      timeoutSeconds: 2
      failureThreshold: 600
    livenessProbe:
      httpGet: {path: /livez, port: monitoring{{ with $scheme }}, scheme: {{ . }}{{ end }}}
      periodSeconds: 5
      timeoutSeconds: 5
      failureThreshold: 6
      terminationGracePeriodSeconds: 10
    readinessProbe:
      httpGet: {path: "/readyz?exclude=disk", httpHeaders: [{name: Taskq-Exclude, value: founding}, {name: Taskq-Require, value: caught-up}], port: monitoring{{ with $scheme }}, scheme: {{ . }}{{ end }}}
      periodSeconds: 1
      timeoutSeconds: 2
      failureThreshold: 4
    lifecycle:
      preStop:
        exec:
          command: [sh, -c, kill -URG 1; sleep 3]
    volumeMounts: {{- include "taskq.nodeMounts" . | nindent 6 }}
volumes:
  - name: settings
    downwardAPI:
      items:
        - path: taskq.yaml
          fieldRef:
            fieldPath: metadata.annotations['taskq/settings']
  {{- if .Values.tls.enabled }}
  - name: tls
    secret:
      secretName: {{ include "taskq.tlsSecret" . | quote }}
      defaultMode: 288
  {{- end }}
  {{- if .Values.keys.enabled }}
  - name: keys
    projected:
      defaultMode: 288
      sources:
        {{- range $key, $client := .Values.keys.clients }}
        {{- if and $client (not $client.hash) }}
        {{- $source := include "taskq.keySource" (list $ $key) | fromYaml }}
        - secret:
            name: {{ quote $source.secret }}
            items: [{key: {{ quote $source.key }}, path: {{ quote $key }}}]
        {{- end }}
        {{- end }}
  {{- end }}
  {{- if .Values.restore.from }}
  {{- include "taskq.items" .Values.s3.extraVolumes | indent 2 }}
  {{- end }}
{{- end }}
