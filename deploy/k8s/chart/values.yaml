# The values of the chart, with their defaults. A name that is not listed here is an error.
# Null selects the default. The exception is a free-form map, such as podSecurityContext, which null empties.
# `make docs` generates values.schema.json and files/defaults.json from this file.

# The number of nodes. Use an odd number: three nodes survive the loss of one, five the loss of two.
# The guard adds members, and a hook removes them before their pods are deleted.
# gitops.md has the steps without hooks.
replicas: 3

# The image of the nodes and of the chart's jobs. Build it with `make image`.
image:
  repository: taskq
  # Default: the version of the chart's application. Quote a tag that looks like a number.
  tag: ""
  # Used instead of the tag, if it is set: sha256:...
  digest: ""
  pullPolicy: IfNotPresent
# For all pods: [{name: my-registry}]
imagePullSecrets: []
# Whether to follow the values of a parent chart: global.imageRegistry replaces the registry of all images,
# global.imagePullSecrets are added, and global.storageClass or global.defaultStorageClass is the default class.
useGlobal: false

# Replaces "taskq" in names and selectors, if one release has this chart twice. It cannot be changed later.
nameOverride: ""
# The name of the Service and the StatefulSet, and the prefix of all other names. Default: the
# release's name, followed by -taskq unless it contains taskq. It cannot be changed later.
fullnameOverride: ""
# The DNS domain of the Kubernetes cluster. Nodes and clients work with any domain. It is needed for the full
# name of the Service, in the Certificate and in api.host_names.
clusterDomain: cluster.local
# Labels for all objects and pods.
commonLabels: {}

# The nodes' taskq.yaml (docs/reference/configuration.md), such as {broker: {max_connections: 5000}}. A change
# restarts the nodes one by one. The chart sets ports, addresses, folders, certificates and keys.
# Client certificates (api.client_ca_file) are not supported.
# Secret settings belong in extraEnv, for example TASKQ_WEBHOOKS__SECRET from a secretKeyRef.
config: {}

# The secret by which nodes authenticate each other if tls.enabled is false. By default it is
# generated once and stored in the Secret NAME-raft, which `helm uninstall` keeps, like the volumes.
#
# `helm template` and Argo CD cannot read that Secret, so their second sync fails: the Secret is immutable.
# With these tools, create a Secret yourself, and name it here. The same applies to keys.clients.
raftSecret:
  existingSecret: ""
  # The entry of that Secret. It must have at least 16 characters.
  existingSecretKey: secret

# TLS between the nodes, and on the client, REST and gRPC ports. All nodes share one certificate, and
# reload it when it is renewed. Set either existingSecret or issuerRef.
tls:
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager or `taskq certs secret` writes it.
  existingSecret: ""
  # The issuer of cert-manager that signs a Certificate: {name: taskq-ca, kind: Issuer}. Anyone who
  # can get a certificate for the nodes' names from it can act as a node.
  issuerRef: {}
  # More names for the Certificate, such as that of a load balancer.
  extraDnsNames: []
  duration: 2160h
  renewBefore: 720h
  # Where the CA certificate is, if it is not in the Secret of the certificate.
  ca:
    secret: ""
    configMap: ""
    key: ca.crt

# API keys. Changing keys.clients restarts the nodes one by one.
keys:
  enabled: false
  # One key for each entry, with these fields:
  #   role               viewer, producer, worker or admin
  #   queues             the queues that the key may access, as a pattern; default: all
  #   existingSecret     a Secret that has the key; nodes read it when they start
  #   existingSecretKey  the entry of that Secret; default: the client's name
  #   hash               sha256:..., as `taskq keys create` prints it, for a key that is kept elsewhere
  # Without existingSecret and hash, the key is generated once and stored under the client's name in
  # the Secret NAME-clients, which `helm uninstall` keeps. Remove an entry to revoke its key.
  clients:
    # For the guard, the chart's jobs, and `kubectl exec NAME-0 -- taskq ...`.
    admin:
      role: admin
    # For workers that name no other key.
    worker:
      role: worker

# The volume of each node. Kubernetes does not allow changes to these values in an existing
# StatefulSet; the chart tells you what to do instead.
persistence:
  size: 20Gi
  # Default: the cluster's default class.
  storageClass: ""
  annotations: {}
  labels: {}

# The pods of the nodes. There is no CPU limit, because a throttled leader misses its heartbeats.
resources:
  requests:
    cpu: 500m
    memory: 512Mi
  limits:
    memory: 1Gi
# Whether nodes must run on different machines: preferred or required. Use required in production.
antiAffinity: preferred
# Added to the anti-affinity above. A podAntiAffinity replaces it.
affinity: {}
# Default: spread over the zones, if possible.
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
# Merged into the template of the pods, for fields that have no chart value. Containers, variables and volumes are
# merged by name, mounts by path, and ports by number; other lists are replaced, and null changes nothing.
# The node's container is `taskq`.
#
#   podTemplate:
#     spec:
#       containers: [{name: logs, image: "registry.example.com/shipper:2"}]
podTemplate: {}

# A small pod that adds new nodes as members, and blocks evictions while no member can be spared.
guard:
  # Without it, run `taskq cluster resize` after you raise replicas. The disruption budget then counts only pods.
  enabled: true
  resources:
    requests:
      cpu: 5m
      memory: 24Mi
    limits:
      memory: 64Mi
  # Works like the nodes' podTemplate. The container is `guard`.
  podTemplate: {}

# For the nodes, the guard and the chart's jobs. Workers have their own.
nodeSelector: {}
tolerations: []

# For all pods. These defaults meet the `restricted` Pod Security Standard. On OpenShift, set
# runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# The service account of the nodes and the backups. It needs no access to Kubernetes. Use it for cloud
# credentials, such as the annotation eks.amazonaws.com/role-arn.
serviceAccount:
  create: false
  # Default: NAME if create is true, otherwise the namespace's default account.
  name: ""
  annotations: {}

# The Service for clients. gitops.md shows how to reach it from outside of Kubernetes.
service:
  # Another type requires keys.enabled, or in a trusted network config.broker.host: "::".
  type: ClusterIP
  annotations: {}

# Nodes accept clients from this namespace and from namespaces with the label taskq-clients: allowed.
# They can connect to each other and to DNS, and anywhere if webhooks or restore.from are set.
networkPolicy:
  enabled: true
  # More rules, as in a NetworkPolicy.
  extraIngress: []
  # If set, these rules replace the rule that lets nodes connect anywhere.
  extraEgress: []

# The hook that removes members, the chart's other jobs, and the pod of `helm test`.
jobs:
  # Also used for backups. Default: the image of the nodes.
  image:
    repository: ""
    tag: ""
    digest: ""
    pullPolicy: IfNotPresent
  # How long Helm waits for the removal of members, or for a restore. Keep it below Helm's --timeout
  # (5 minutes), so that Helm can show why the job has failed.
  timeoutSeconds: 240
  # Also applied to the guard. For example, they can keep the sidecar of a service mesh out of these pods.
  podAnnotations: {}
  # Works like the nodes' podTemplate. The container is `job`. Here and for backups, declare a sidecar
  # as an init container with restartPolicy: Always, or the job never ends.
  podTemplate: {}
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
    limits:
      memory: 512Mi

# A Deployment NAME-worker-KEY for each entry. KEY has lowercase letters, digits and hyphens. An entry has
# the fields of workerDefaults:
#
#   workers:
#     mail:
#       image: {repository: registry.example.com/shop, tag: "1.4"}
#       app: shop:app
#       queues: [mail, newsletters]
#       autoscaling: {enabled: true}
#
# To try the example app: --set workers.shop.app=shop:app \
#   --set-file 'workers.shop.files.shop\.py=deploy/k8s/components/worker/shop.py'
workers: {}

workerDefaults:
  # An image with your code and taskq (docs/operations/containers.md). Default: the image of the nodes.
  image:
    repository: ""
    tag: ""
    digest: ""
    pullPolicy: IfNotPresent
  # MODULE:APP, as for `taskq worker`. Required.
  app: ""
  # Earlier queues have priority, unless all have weights from 1 to 1000: [mail=3, reports=1].
  # Default: the app's queues. Required for autoscaling.
  queues: []
  concurrency: 4
  # Import the app once and fork the task processes, which saves memory and time. The app must not
  # open connections or start threads while it is imported.
  preload: false
  # More options for `taskq worker`.
  extraArgs: []
  # Source files by name, to try an app without an image: {shop.py: "import taskq ..."}
  files: {}
  # The worker's API key, from keys.clients. Tasks that submit other tasks need a key that may do so.
  key: worker
  # Ignored with autoscaling.
  replicas: 1
  # How long running tasks may take to finish when a pod stops.
  gracefulShutdownSeconds: 60
  # The port of the worker's health probes, or 0 for no probes.
  healthPort: 0
  # Scales by the number of tasks that run or could start. Needs KEDA 2.17 or later, and a Prometheus that
  # scrapes the nodes.
  autoscaling:
    enabled: false
    minReplicas: 1
    maxReplicas: 20
    # For long tasks, use the value of `concurrency`: then no worker is removed while all are busy.
    tasksPerReplica: 50
    # The name of a TriggerAuthentication and its modes (bearer, basic, tls), if Prometheus needs one.
    authenticationRef: ""
    authModes: ""
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
    limits:
      memory: 512Mi
  serviceAccountName: ""
  # Merged over the values of the same name above.
  podSecurityContext: {}
  securityContext: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  extraEnv: []
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  # Works like the nodes' podTemplate. The container is `worker`.
  podTemplate: {}

# A ServiceMonitor and alerts for the Prometheus operator, and a dashboard for Grafana's sidecar.
monitoring:
  enabled: false
  # The labels by which your Prometheus selects the ServiceMonitor and alerts, such as {release: kube-prometheus-stack}.
  labels: {}
  interval: 15s
  prometheus:
    # This namespace may reach the port for metrics, even if monitoring.enabled is false.
    namespace: monitoring
    # This account may discover the nodes. Set it to "" if Prometheus can read all namespaces.
    serviceAccount: prometheus-k8s
    # The address for KEDA. Default: http://prometheus-operated.NAMESPACE.svc:9090
    url: ""
  rules:
    enabled: true
    # The names of alerts to leave out.
    disabled: []
  dashboard:
    enabled: true
    labels:
      grafana_dashboard: "1"
    annotations: {}

# Regular backups, each of which is verified.
backup:
  enabled: false
  schedule: 17 2 * * *
  # Such as Europe/Berlin. Default: the time zone of Kubernetes' controller manager.
  timeZone: ""
  # How many backups are kept.
  keep: 14
  # s3://BUCKET/PREFIX/, with the credentials of `s3`. Default: the claim below.
  to: ""
  # The volume claim NAME-backups, which `helm uninstall` keeps.
  persistence:
    existingClaim: ""
    size: 20Gi
    storageClass: ""
    labels: {}
  timeoutSeconds: 7200
  podAnnotations: {}
  podLabels: {}
  # Works like the nodes' podTemplate. The container is `backup`.
  podTemplate: {}
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
    limits:
      memory: 512Mi

restore:
  # A new release starts with the tasks of this backup: s3://BUCKET/PREFIX/ for the newest one, or
  # s3://BUCKET/PREFIX/FILE. It can stay set: nodes that have data restore nothing. If all volumes
  # are lost and the value is unchanged, the first node waits for your decision (recovery.md).
  from: ""
  # The id of a cluster, if the prefix has backups of several. `taskq backup list` shows them.
  cluster: ""
  # Whether the restore may raise the feature level to 7, which ends the rollback to taskq 0.6.0.
  # It does so only if a backup of level 6 has due tasks with at_most_once.
  raiseLevel: false

# How backup.to and restore.from reach S3.
s3:
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Not needed with a serviceAccount that
  # has cloud credentials.
  existingSecret: ""
  # For servers other than Amazon's: https://s3.example.com
  endpoint: ""
  region: ""
  # For example AWS_CA_BUNDLE, with a volume for the file.
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
