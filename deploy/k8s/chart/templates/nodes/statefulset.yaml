{{- include "taskq.defaults" . -}}
{{- /*
base/statefulset.yaml has the reasons for what both have in common.

Nothing in the pod's template depends on `replicas`, so a change of it restarts no pod. The settings are
in the template, not in a ConfigMap: while wrong ones are rolled out, the other pods can still restart.
*/ -}}
{{- $name := include "taskq.name" . }}
{{- $selector := include "taskq.selector" (list . "node") | fromYaml }}
{{- $scheme := include "taskq.monitoringScheme" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "taskq.metadata" (list . "" "node") | nindent 2 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels: {{- include "taskq.labels" (list . "node" .Values.podLabels) | nindent 8 }}
      annotations:
        {{- merge (dict "taskq/settings" (include "taskq.settings" .) "kubectl.kubernetes.io/default-container" "taskq") .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "taskq.pod" (list . .Values) | nindent 6 }}
      {{- include "taskq.optional" (dict "serviceAccountName" (include "taskq.serviceAccount" .) "priorityClassName" .Values.priorityClassName) | indent 6 }}
      terminationGracePeriodSeconds: 60
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
      {{- $apart := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) }}
      {{- if eq .Values.antiAffinity "required" }}
      {{- $apart = dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}
      {{- end }}
      affinity: {{- set (deepCopy .Values.affinity) "podAntiAffinity" (.Values.affinity.podAntiAffinity | default $apart) | toYaml | nindent 8 }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- toYaml $selector | nindent 14 }}
        {{- end }}
      {{- if .Values.restore.from }}
      initContainers:
        {{- include "taskq.restoreContainer" . | nindent 8 }}
      {{- end }}
      containers:
        - name: taskq
          {{- include "taskq.image" (list . .Values.image) | nindent 10 }}
          {{- if .Values.keys.enabled }}
          args:
            - sh
            - -ec
            - |
              {{- include "taskq.startWithKeys" . | nindent 14 }}
          {{- else }}
          args: [tq-broker, --config, /etc/taskq/taskq.yaml]
          {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            {{- include "taskq.nodeEnv" . | nindent 12 }}
            {{- include "taskq.clientEnv" (list . "localhost:6379") | nindent 12 }}
            {{- include "taskq.items" .Values.extraEnv | indent 12 }}
          {{- include "taskq.optional" (dict "envFrom" .Values.extraEnvFrom) | indent 10 }}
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
            httpGet: {path: "/readyz?exclude=disk", port: monitoring{{ with $scheme }}, scheme: {{ . }}{{ end }}}
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 4
          lifecycle:
            preStop:
              exec:
                command: [sh, -c, kill -URG 1; sleep 3]
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            {{- include "taskq.nodeMounts" . | nindent 12 }}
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
        {{- include "taskq.clientVolumes" (list . "admin" false) | indent 8 }}
        {{- if .Values.restore.from }}
        {{- include "taskq.items" .Values.s3.extraVolumes | indent 8 }}
        {{- end }}
        {{- include "taskq.items" .Values.extraVolumes | indent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- include "taskq.optional" (dict "annotations" .Values.persistence.annotations) | indent 8 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- include "taskq.optional" (dict "storageClassName" .Values.persistence.storageClass) | indent 8 }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
