{{- include "taskq.defaults" . -}}
{{- if and .Values.tls.enabled .Values.tls.issuerRef }}
{{- $name := include "taskq.name" . }}
{{- $svc := print .Release.Namespace ".svc" }}
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "taskq.metadata" (list . "" "node") }}
spec:
  secretName: {{ include "taskq.tlsSecret" . }}
  issuerRef: {{- toYaml .Values.tls.issuerRef | nindent 4 }}
  commonName: {{ $name }}
  # The wildcards also cover nodes that are added later.
  dnsNames:
    - "*.{{ $name }}-peers"
    - "*.{{ $name }}-peers.{{ $svc }}"
    - "*.{{ $name }}-peers.{{ $svc }}.{{ .Values.clusterDomain }}"
    - {{ $name }}
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}.{{ $svc }}
    - {{ $name }}.{{ $svc }}.{{ .Values.clusterDomain }}
    - localhost
    {{- include "taskq.items" .Values.tls.extraDnsNames | indent 4 }}
  usages: [digital signature, server auth, client auth]
  duration: {{ .Values.tls.duration }}
  renewBefore: {{ .Values.tls.renewBefore }}
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
{{- end }}
