{{- include "taskq.defaults" . -}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "taskq.metadata" (list . "-test" "test") | nindent 2 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
    {{- include "taskq.optional" .Values.jobs.podAnnotations | indent 4 }}
spec:
  {{- include "taskq.jobPod" (dict "root" . "component" "test" "args" (list "sh" "-ec" (.Files.Get "files/test.sh"))) | nindent 2 }}
