{{- include "taskq.defaults" . -}}
{{- /* Refuses what the schema cannot: values that contradict each other, or the running release. */ -}}
{{- $name := include "taskq.name" . }}
{{- $kubectl := print "kubectl -n " .Release.Namespace }}
{{- $tls := .Values.tls }}
{{- $selector := include "taskq.selector" (list . "node") | fromYaml }}
{{- /* All charts of a release share the map `.Release`. */}}
{{- range list (print "taskq " $name) (toJson $selector) }}
{{- with get $.Release . }}
{{- fail (printf "%s and %s would have the same names or select the same pods. Set nameOverride for the one that is new, such as %[2]s.nameOverride=%s." . $.Chart.Name (kebabcase $.Chart.Name)) }}
{{- end }}
{{- $_ := set $.Release . $.Chart.Name }}
{{- end }}
{{- if and $tls.enabled (eq (empty $tls.existingSecret) (empty $tls.issuerRef)) }}
{{- fail "tls.enabled requires either tls.existingSecret or tls.issuerRef." }}
{{- end }}
{{- if and (not $tls.enabled) (or $tls.existingSecret $tls.issuerRef) }}
{{- fail "tls.existingSecret and tls.issuerRef require tls.enabled=true." }}
{{- end }}
{{- if and $tls.ca.secret $tls.ca.configMap }}
{{- fail "Set either tls.ca.secret or tls.ca.configMap, not both." }}
{{- end }}
{{- if and .Values.restore.from (not .Values.guard.enabled) }}
{{- fail "restore.from requires guard.enabled=true: the guard adds the other nodes." }}
{{- end }}
{{- if and .Values.backup.to (not .Values.backup.enabled) }}
{{- fail "backup.to requires backup.enabled=true." }}
{{- end }}
{{- if not (or (eq .Values.service.type "ClusterIP") .Values.keys.enabled (dig "broker" "host" "" .Values.config)) }}
{{- fail (printf "service.type=%s would let anyone who reaches the Service read and change all tasks. Set keys.enabled=true. Or, in a trusted network, set config.broker.host to \"::\"." .Values.service.type) }}
{{- end }}

{{- $clients := .Values.keys.clients | default dict }}
{{- range $key, $client := $clients }}
{{- if $client }}
{{- if not (regexMatch `^[a-zA-Z0-9][-.\w]{0,63}$` $key) }}
{{- fail (printf "keys.clients.%s: the name must have up to 64 letters, digits, dots, hyphens and underscores, and begin with a letter or digit." $key) }}
{{- end }}
{{- if and (not $.Values.keys.enabled) (or $client.existingSecret $client.hash (not (has $key (list "admin" "worker")))) }}
{{- fail (printf "keys.clients.%s requires keys.enabled=true." $key) }}
{{- end }}
{{- if and $client.hash $client.existingSecret }}
{{- fail (printf "keys.clients.%s: set either hash or existingSecret, not both." $key) }}
{{- end }}
{{- if and $client.existingSecretKey (not $client.existingSecret) }}
{{- fail (printf "keys.clients.%s.existingSecretKey requires existingSecret." $key) }}
{{- end }}
{{- end }}
{{- end }}
{{- $admin := $clients.admin | default dict }}
{{- if and .Values.keys.enabled (or (ne (toString $admin.role) "admin") $admin.hash (ne ($admin.queues | default "*") "*")) }}
{{- fail "keys.clients.admin must have the role admin, all queues and no hash: the chart's jobs use this key." }}
{{- end }}

{{- range $key, $given := .Values.workers }}
{{- if not (kindIs "invalid" $given) }}
{{- $worker := include "taskq.worker" (list $ $given) | fromYaml }}
{{- $client := get $clients $worker.key | default dict }}
{{- if not (regexMatch "^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$" $key) }}
{{- fail (printf "workers.%s: the name must have up to 63 lowercase letters, digits and hyphens, and no hyphen at either end." $key) }}
{{- end }}
{{- if not $worker.app }}
{{- fail (printf "workers.%s.app is required, such as shop:app." $key) }}
{{- end }}
{{- if and $.Values.keys.enabled (or $client.hash (not (has $client.role (list "worker" "admin")))) }}
{{- fail (printf "workers.%s.key: keys.clients.%s must exist, with the role worker or admin and no hash." $key $worker.key) }}
{{- end }}
{{- if and $worker.image.repository (not (or $worker.image.tag $worker.image.digest)) }}
{{- fail (printf "workers.%s.image needs a tag or a digest." $key) }}
{{- end }}
{{- if contains "=" (join " " $worker.queues) }}
{{- $weighted := list }}
{{- range $worker.queues }}
{{- if contains "=" . }}{{ $weighted = append $weighted (first (splitList "=" .)) }}{{ end }}
{{- end }}
{{- if ne (len (uniq $weighted)) (len $worker.queues) }}
{{- fail (printf "workers.%s.queues: with weights, write every queue once, as NAME=WEIGHT." $key) }}
{{- end }}
{{- end }}
{{- if $worker.autoscaling.enabled }}
{{- if not $worker.queues }}
{{- fail (printf "workers.%s.autoscaling requires workers.%s.queues." $key $key) }}
{{- end }}
{{- if gt (int $worker.autoscaling.minReplicas) (int $worker.autoscaling.maxReplicas) }}
{{- fail (printf "workers.%s.autoscaling.minReplicas must not be above maxReplicas." $key) }}
{{- end }}
{{- if not (or $.Values.monitoring.enabled $.Values.monitoring.prometheus.url) }}
{{- fail (printf "workers.%s.autoscaling requires monitoring.enabled=true, or the monitoring.prometheus.url of a Prometheus that scrapes the nodes." $key) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- if and .Release.IsInstall .Values.restore.from }}
{{- $left := list }}
{{- range until (int .Values.replicas) }}
{{- with lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}
{{- if not .metadata.deletionTimestamp }}{{ $left = append $left .metadata.name }}{{ end }}
{{- end }}
{{- end }}
{{- if and $left (lt (len $left) (int .Values.replicas)) }}
{{- fail (printf "restore.from needs new volumes for all nodes, but some claims exist already. To restore the backup, run `%s delete pvc %s`, which deletes their tasks. To continue with these tasks instead, unset restore.from." $kubectl (join " " $left)) }}
{{- end }}
{{- if and (not $left) (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-restored")) }}
{{- fail (printf "restore.from: an earlier release of this name was restored. To restore again, run `%s delete configmap %s-restored`." $kubectl $name) }}
{{- end }}
{{- end }}

{{- if .Release.IsUpgrade }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- /* A post-renderer may have added labels, here and to the claim. */}}
{{- $selected := .spec.selector.matchLabels | default dict }}
{{- $isSame := deepEqual $selected (merge dict $selector $selected) }}
{{- $isOwn := and (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name) (regexMatch (printf `^%s-\d+\.` $.Chart.Name) (dig "metadata" "labels" "helm.sh/chart" "" .)) (dig "spec" "template" "metadata" "annotations" "taskq/settings" "" .) }}
{{- if and (or $isSame $isOwn) (not (and $isSame (eq .metadata.name $name))) }}
{{- fail (printf "nameOverride and fullnameOverride cannot be changed: the tasks are on the volumes of %s." .metadata.name) }}
{{- else if $isSame }}
{{- $settings := dig "spec" "template" "metadata" "annotations" "taskq/settings" "" . | fromYaml }}
{{- if ne (dig "api" "enable_tls" false $settings) $tls.enabled }}
{{- fail (printf "tls.enabled cannot be changed one node at a time: nodes with TLS do not talk to nodes without. Stop all nodes with `%s delete statefulset %s --cascade=foreground`, and upgrade again. The tasks stay on the volumes." $kubectl $name) }}
{{- end }}
{{- if and $.Values.restore.from (not (contains `"name":"RESTORE_FROM"` (toJson .spec.template.spec.initContainers))) }}
{{- fail "restore.from works only for a new release. Install one under another name, or uninstall this one and delete its claims first." }}
{{- end }}
{{- $claim := first .spec.volumeClaimTemplates }}
{{- $labels := $claim.metadata.labels | default dict }}
{{- $wanted := $.Values.persistence }}
{{- if or (ne (include "taskq.bytes" $claim.spec.resources.requests.storage) (include "taskq.bytes" $wanted.size)) (ne ($claim.spec.storageClassName | default "") $wanted.storageClass) (ne (toJson ($claim.metadata.annotations | default dict)) (toJson $wanted.annotations)) (not (deepEqual $labels (merge dict $wanted.labels $labels))) }}
{{- fail (printf "persistence cannot be changed in an existing StatefulSet. Run `%s delete statefulset %s --cascade=orphan`, which leaves the pods running, and upgrade again. That affects only new claims: enlarge the others with `%s edit pvc`. If claims are still Pending, as after a wrong class, delete them and their pods before you upgrade." $kubectl $name $kubectl) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
