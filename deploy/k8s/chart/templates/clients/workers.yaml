{{- include "taskq.defaults" . -}}
{{- range $key, $given := .Values.workers }}
{{- if not (kindIs "invalid" $given) }}
{{- $worker := include "taskq.worker" (list $ $given) | fromYaml }}
{{- $name := include "taskq.workerName" (list $ $key) }}
{{- $own := dict "taskq/worker" $key }}
---
apiVersion: apps/v1
kind: Deployment
{{ include "taskq.metadata" (list $ $name "worker" $own) }}
spec:
  {{- if not $worker.autoscaling.enabled }}
  replicas: {{ $worker.replicas }}
  {{- end }}
  minReadySeconds: 15
  selector:
    matchLabels:
      {{- include "taskq.selector" (list $ "worker") | nindent 6 }}
      {{- toYaml $own | nindent 6 }}
  {{- $annotations := and $worker.files (dict "checksum/files" (toJson $worker.files | sha256sum)) }}
  template: {{- include "taskq.pod" (dict "root" $ "component" "worker" "own" $worker "labels" $own "annotations" (deepCopy $annotations) "spec" (include "taskq.workerSpec" (set $worker "name" $name))) | nindent 4 }}
{{- with $worker.files }}
---
apiVersion: v1
kind: ConfigMap
{{ include "taskq.metadata" (list $ $name "worker" $own) }}
data: {{- toYaml . | nindent 2 }}
{{- end }}
{{- if $worker.autoscaling.enabled }}
{{- $scaling := $worker.autoscaling }}
{{- $prometheus := $.Values.monitoring.prometheus }}
{{- $series := include "taskq.series" $ }}
{{- $queues := regexReplaceAll "=[0-9]+" (join "|" $worker.queues) "" | replace "." "[.]" | quote }}
---
{{- /* components/autoscaling/scaled-object.yaml explains the query. */}}
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
{{ include "taskq.metadata" (list $ $name "worker" $own) }}
spec:
  scaleTargetRef:
    name: {{ $name }}
  minReplicaCount: {{ $scaling.minReplicas }}
  maxReplicaCount: {{ $scaling.maxReplicas }}
  pollingInterval: 15
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown:
          stabilizationWindowSeconds: 300
  fallback:
    failureThreshold: 4
    replicas: {{ min $scaling.maxReplicas (max 2 $scaling.minReplicas) }}
    behavior: currentReplicasIfHigher
  triggers:
    - type: prometheus
      metadata:
        serverAddress: {{ $prometheus.url | default (printf "http://prometheus-operated.%s.svc:9090" $prometheus.namespace) | quote }}
        query: >-
          sum(max by (queue, state) (tq_queue_demand{ {{- $series }},queue=~{{ $queues }}}))
          or max(tq_is_leader{ {{- $series }}} == 1) - 1
        ignoreNullValues: "false"
        threshold: {{ quote $scaling.tasksPerReplica }}
        {{- include "taskq.optional" (pick $scaling "authModes") | indent 8 }}
      {{- with $scaling.authenticationRef }}
      authenticationRef:
        name: {{ quote . }}
      {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "taskq.workerSpec" }}
terminationGracePeriodSeconds: {{ add .gracefulShutdownSeconds 30 }}
containers:
  - name: worker
    args:
      - taskq
      - worker
      - {{ quote .app }}
      - --concurrency={{ .concurrency }}
      - --graceful-shutdown-timeout={{ int .gracefulShutdownSeconds }}s
      {{- if .preload }}
      - --preload
      {{- end }}
      {{- range .queues }}
      - {{ print "--queue=" . | quote }}
      {{- end }}
      {{- range .extraArgs }}
      - {{ quote . }}
      {{- end }}
    {{- with .healthPort }}
      - --health=$(POD_IP):{{ int . }}
    env: [{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
    startupProbe: {httpGet: {path: /livez, port: {{ int . }}}, periodSeconds: 5, failureThreshold: 120}
    livenessProbe: {httpGet: {path: /livez, port: {{ int . }}}, timeoutSeconds: 5, failureThreshold: 6}
    readinessProbe: {httpGet: {path: /readyz, port: {{ int . }}}, timeoutSeconds: 5}
    {{- end }}
{{- if .files }}
    workingDir: /app
    volumeMounts: [{name: app, mountPath: /app, readOnly: true}, {name: scratch, mountPath: /tmp}]
volumes: [{name: app, configMap: {name: {{ .name }}}}, {name: scratch, emptyDir: {}}]
{{- else }}
    volumeMounts: [{name: scratch, mountPath: /tmp}]
volumes: [{name: scratch, emptyDir: {}}]
{{- end }}
{{- end }}
