# One certificate for all nodes: the Secret taskq-tls has tls.crt, tls.key and ca.crt, as cert-manager
# and `taskq certs secret` write it. Enable this file at the end of kustomization.yaml.
apiVersion: builtin
kind: PatchTransformer
metadata:
  name: shared-certificate-of-nodes
target:
  kind: StatefulSet
patch: |
  apiVersion: apps/v1
  kind: StatefulSet
  metadata:
    name: taskq
  spec:
    template:
      spec:
        containers:
          - name: taskq
            env:
              - {name: TASKQ_RAFT__CA_FILE, value: /etc/taskq-tls/ca.crt}
              - {name: TASKQ_RAFT__CERT_FILE, value: /etc/taskq-tls/tls.crt}
              - {name: TASKQ_RAFT__KEY_FILE, value: /etc/taskq-tls/tls.key}
              - {name: TASKQ_API__CERT_FILE, value: /etc/taskq-tls/tls.crt}
              - {name: TASKQ_API__KEY_FILE, value: /etc/taskq-tls/tls.key}
              - {name: TASKQ_CA_FILE, value: /etc/taskq-tls/ca.crt}
---
apiVersion: builtin
kind: PatchTransformer
metadata:
  name: shared-certificate-of-workers
target:
  kind: Deployment
  name: taskq-worker
patch: |
  apiVersion: apps/v1
  kind: Deployment
  metadata:
    name: taskq-worker
  spec:
    template:
      spec:
        volumes:
          - name: authority
            secret:
              items: [{key: ca.crt, path: ca.pem}]
---
apiVersion: builtin
kind: PatchTransformer
metadata:
  name: shared-certificate-of-backups
target:
  kind: CronJob
  name: taskq-backup
patch: |
  apiVersion: batch/v1
  kind: CronJob
  metadata:
    name: taskq-backup
  spec:
    jobTemplate:
      spec:
        template:
          spec:
            volumes:
              - name: authority
                secret:
                  items: [{key: ca.crt, path: ca.pem}]
