# Three nodes and all that belongs to them, but for how they trust each other and what clients have
# to show: an overlay says that. Without it a node refuses to start.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - statefulset.yaml
  - services.yaml
  - disruption.yaml
  - guard.yaml
  - network.yaml

# The name ends in a hash of the content: a change of a setting is a change of the pods, which are
# rolled one by one, and `kubectl rollout undo` finds the previous settings.
configMapGenerator:
  - name: taskq
    files: [taskq.yaml]
  - name: taskq-guard
    files: [guard.py]
