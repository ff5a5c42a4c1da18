# For real tasks: nodes on machines of their own, TLS on every port that nodes and clients use, API
# keys, alerts, workers by queue depth, a backup every night. kustomize.md says what to make first:
# the Secrets taskq-tls and taskq-clients, and the keys in taskq.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: taskq

resources:
  - namespace.yaml
  - ../../base

components:
  - ../../components/monitoring
  - ../../components/worker
  - ../../components/backup
  - ../../components/autoscaling

# Nodes, and their clients (workers, backups), which are upgraded after them.
images:
  - name: taskq
    newName: registry.example.com/taskq
    newTag: 0.7.0.dev0
  - name: taskq-client
    newName: registry.example.com/taskq
    newTag: 0.7.0.dev0

configMapGenerator:
  - name: taskq
    behavior: replace
    files: [taskq.yaml]

patches:
  - path: statefulset.yaml
  - path: environment.yaml
    target:
      kind: StatefulSet
      name: taskq
  - path: worker.yaml
  - path: backup.yaml

# Queries that name this namespace.
replacements:
  - source: &ours
      kind: StatefulSet
      name: taskq
      fieldPath: metadata.namespace
    targets:
      - select:
          kind: PrometheusRule
        fieldPaths:
          - spec.groups.[name=taskq-nodes].rules.[alert=TaskqGone].expr
        options:
          delimiter: '"'
          index: 3
  - source: *ours
    targets:
      - select: &scaled
          kind: ScaledObject
        fieldPaths: &query
          - spec.triggers.0.metadata.query
        options:
          delimiter: '"'
          index: 1
      - select: *scaled
        fieldPaths: *query
        options:
          delimiter: '"'
          index: 5

# For one certificate that all nodes share, instead of one for each node:
# transformers: [shared-certificate.yaml]
