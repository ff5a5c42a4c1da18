{{- include "taskq.defaults" . -}}
{{- /*
base/guard.yaml explains the guard, and files/members.py how it adds members. Fewer than three members can never
spare one, so then the budget allows no eviction, and does not count the guard.
*/ -}}
{{- $name := include "taskq.name" . }}
{{- $guarded := ge (int .Values.replicas) 3 }}
{{- $guard := include "taskq.selector" (list . "guard") | fromYaml }}
{{- $nodes := include "taskq.selector" (list . "node") | fromYaml }}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "taskq.metadata" (list . "" "node") }}
spec:
  maxUnavailable: {{ ternary 1 0 $guarded }}
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- omit $nodes "app.kubernetes.io/component" | toYaml | nindent 6 }}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [node{{ if $guarded }}, guard{{ end }}]}
{{- if .Values.guard.enabled }}
{{- $programs := (.Files.Glob "files/*.py").AsConfig }}
---
apiVersion: v1
kind: ConfigMap
{{ include "taskq.metadata" (list . "-guard" "guard") }}
data: {{- $programs | nindent 2 }}
---
apiVersion: apps/v1
kind: Deployment
{{ include "taskq.metadata" (list . "-guard" "guard") }}
spec:
  replicas: 1
  selector:
    matchLabels: {{- toYaml $guard | nindent 6 }}
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  {{- $own := merge (pick .Values "image" "nodeSelector" "tolerations" "priorityClassName") (pick .Values.jobs "podAnnotations") .Values.guard }}
  template: {{- include "taskq.pod" (dict "root" . "component" "guard" "own" $own "annotations" (dict "checksum/program" (sha256sum $programs)) "hosts" (include "taskq.anyNode" .) "spec" (include "taskq.guardSpec" .)) | nindent 4 }}
---
apiVersion: v1
kind: Service
{{ include "taskq.metadata" (list . "-spare" "guard") }}
spec:
  selector: {{- toYaml $nodes | nindent 4 }}
  ports:
    - {name: monitoring, port: 9091, targetPort: monitoring, appProtocol: {{ include "taskq.monitoringScheme" . | default "http" | lower }}}
{{- if .Values.networkPolicy.enabled }}
{{ include "taskq.metricsPolicy" (list . "-guard" "guard" (dict "podSelector" (dict "matchLabels" $guard))) }}
{{- end }}
{{- end }}

{{- define "taskq.guardSpec" }}
containers:
  - name: guard
    args: [python, /etc/taskq-guard/members.py, "{{ include "taskq.name" . }}", "{{ .Values.replicas }}"]
    ports: [{name: probe, containerPort: 9091}]
    {{- if ge (int .Values.replicas) 3 }}
    readinessProbe: {httpGet: {port: probe}, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 1, successThreshold: 3}
    {{- end }}
    volumeMounts: [{name: program, mountPath: /etc/taskq-guard, readOnly: true}]
volumes: [{name: program, configMap: {name: {{ include "taskq.name" . }}-guard}}]
{{- end }}
