{{- include "taskq.defaults" . -}}
{{- /*
base/guard.yaml explains the guard. Fewer than three members can never spare one, so it has no pod then. Its
objects stay: Helm cannot roll a refused upgrade back if that would have deleted any.
*/ -}}
{{- $name := include "taskq.name" . }}
{{- $guarded := ge (int .Values.replicas) 3 }}
{{- $guard := include "taskq.selector" (list . "guard") | fromYaml }}
{{- $nodes := include "taskq.selector" (list . "node") | fromYaml }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "taskq.metadata" (list . "" "node") | nindent 2 }}
spec:
  maxUnavailable: {{ ternary 1 0 $guarded }}
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- omit $nodes "app.kubernetes.io/component" | toYaml | nindent 6 }}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [node, guard]}
{{- $program := .Files.Get "files/guard.py" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "taskq.metadata" (list . "-guard" "guard") | nindent 2 }}
data:
  guard.py: {{ quote $program }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "taskq.metadata" (list . "-guard" "guard") | nindent 2 }}
spec:
  replicas: {{ ternary 1 0 $guarded }}
  selector:
    matchLabels: {{- toYaml $guard | nindent 6 }}
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  template:
    metadata:
      labels: {{- include "taskq.labels" (list . "guard" dict) | nindent 8 }}
      annotations: {{- merge (dict "checksum/program" (sha256sum $program)) .Values.jobs.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "taskq.pod" (list . .Values) | nindent 6 }}
      {{- include "taskq.optional" (pick .Values "priorityClassName") | indent 6 }}
      containers:
        - name: guard
          {{- include "taskq.image" (list . .Values.image) | nindent 10 }}
          args: [python, /etc/taskq-guard/guard.py, "{{ $name }}-spare:9091", "9091"]
          ports:
            - {name: probe, containerPort: 9091}
          readinessProbe:
            httpGet: {port: probe}
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: 1
            successThreshold: 3
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          resources:
            requests: {cpu: 5m, memory: 24Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: program, mountPath: /etc/taskq-guard, readOnly: true}
      volumes:
        - {name: program, configMap: {name: {{ $name }}-guard}}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "taskq.metadata" (list . "-spare" "guard") | nindent 2 }}
spec:
  selector: {{- toYaml $nodes | nindent 4 }}
  ports:
    - {name: monitoring, port: 9091, targetPort: monitoring}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "taskq.metadata" (list . "-guard" "guard") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- toYaml $nodes | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- toYaml $guard | nindent 14 }}
      ports: [{port: monitoring}]
{{- end }}
