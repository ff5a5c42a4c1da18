{{- include "taskq.defaults" . -}}
{{- range $key, $given := .Values.workers }}
{{- if not (kindIs "invalid" $given) }}
{{- $worker := include "taskq.worker" (list $ $given) | fromYaml }}
{{- $name := include "taskq.workerName" (list $ $key) }}
{{- $own := dict "taskq/worker" $key }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "taskq.metadata" (list $ $name "worker" $own) | nindent 2 }}
spec:
  {{- if not $worker.autoscaling.enabled }}
  replicas: {{ $worker.replicas }}
  {{- end }}
  minReadySeconds: 15
  selector:
    matchLabels:
      {{- include "taskq.selector" (list $ "worker") | nindent 6 }}
      {{- toYaml $own | nindent 6 }}
  template:
    metadata:
      labels: {{- include "taskq.labels" (list $ "worker" (merge (deepCopy $own) $worker.podLabels)) | nindent 8 }}
      {{- $annotations := deepCopy $worker.podAnnotations }}
      {{- with $worker.files }}{{ $_ := set $annotations "checksum/files" (toJson . | sha256sum) }}{{ end }}
      {{- include "taskq.optional" (dict "annotations" $annotations) | indent 6 }}
    spec:
      {{- include "taskq.pod" (list $ $worker) | nindent 6 }}
      {{- include "taskq.optional" (pick $worker "serviceAccountName" "affinity" "topologySpreadConstraints" "priorityClassName") | indent 6 }}
      terminationGracePeriodSeconds: {{ add $worker.gracefulShutdownSeconds 30 }}
      containers:
        - name: worker
          {{- include "taskq.image" (list $ $worker.image) | nindent 10 }}
          args:
            - taskq
            - worker
            - {{ quote $worker.app }}
            - --concurrency={{ $worker.concurrency }}
            - --graceful-shutdown-timeout={{ int $worker.gracefulShutdownSeconds }}s
            {{- with $worker.healthPort }}
            - --health=$(POD_IP):{{ int . }}
            {{- end }}
            {{- range $worker.queues }}
            - {{ print "--queue=" . | quote }}
            {{- end }}
            {{- range $worker.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with $worker.healthPort }}
          startupProbe: {httpGet: {path: /livez, port: {{ int . }}}, periodSeconds: 5, failureThreshold: 120}
          livenessProbe: {httpGet: {path: /livez, port: {{ int . }}}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: {{ int . }}}, timeoutSeconds: 5}
          {{- end }}
          {{- if $worker.files }}
          workingDir: /app
          {{- end }}
          env:
            {{- include "taskq.clientEnv" (list $ (print (include "taskq.name" $) ":6379")) | nindent 12 }}
            {{- if $worker.healthPort }}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            {{- end }}
            {{- include "taskq.items" $worker.extraEnv | indent 12 }}
          {{- include "taskq.optional" (dict "envFrom" $worker.extraEnvFrom) | indent 10 }}
          securityContext: {{- mergeOverwrite (deepCopy $.Values.securityContext) $worker.securityContext | toYaml | nindent 12 }}
          resources: {{- toYaml $worker.resources | nindent 12 }}
          volumeMounts:
            {{- if $worker.files }}
            - {name: app, mountPath: /app, readOnly: true}
            {{- end }}
            - {name: scratch, mountPath: /tmp}
            {{- include "taskq.clientMounts" $ | indent 12 }}
            {{- include "taskq.items" $worker.extraVolumeMounts | indent 12 }}
      volumes:
        {{- if $worker.files }}
        - {name: app, configMap: {name: {{ $name }}}}
        {{- end }}
        - {name: scratch, emptyDir: {}}
        {{- include "taskq.clientVolumes" (list $ $worker.key false) | indent 8 }}
        {{- include "taskq.items" $worker.extraVolumes | indent 8 }}
{{- with $worker.files }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "taskq.metadata" (list $ $name "worker" $own) | nindent 2 }}
data: {{- toYaml . | nindent 2 }}
{{- end }}
{{- if $worker.autoscaling.enabled }}
{{- $scaling := $worker.autoscaling }}
{{- $prometheus := $.Values.monitoring.prometheus }}
{{- $series := include "taskq.series" $ }}
---
{{- /* components/autoscaling/scaled-object.yaml explains the query. */}}
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  {{- include "taskq.metadata" (list $ $name "worker" $own) | nindent 2 }}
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
          sum(max by (queue, tier) (tq_broker_queue_depth{ {{- $series }},queue=~{{ join "|" $worker.queues | replace "." "[.]" | quote }}}))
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
