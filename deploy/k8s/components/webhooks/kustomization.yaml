# Lets the nodes send webhooks if the network enforces policies. A policy cannot name hosts, so the
# settings webhooks.allowed_hosts and webhooks.own_networks decide where they may go.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

patches:
  - target:
      kind: NetworkPolicy
      name: taskq
    patch: |
      - {op: add, path: /spec/egress/-, value: {}}
