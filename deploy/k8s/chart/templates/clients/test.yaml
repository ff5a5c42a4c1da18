{{- include "taskq.defaults" . -}}
{{- $pod := include "taskq.jobPod" (dict "root" . "component" "test" "script" (print "set -e\n" (.Files.Get "files/test.sh"))) | fromYaml }}
apiVersion: v1
kind: Pod
{{ include "taskq.metadata" (list . "-test" "test" $pod.metadata.labels) }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
    {{- include "taskq.optional" $pod.metadata.annotations | indent 4 }}
spec: {{- toYaml $pod.spec | nindent 2 }}
