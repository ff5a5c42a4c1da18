# Scales the workers by the tasks that run or could start, with KEDA 2.17 or later and a Prometheus.
# List it after the component `worker`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

resources:
  - scaled-object.yaml

# How many there are is the autoscaler's: what says a number sets it at each `kubectl apply`.
patches:
  - target:
      kind: Deployment
      name: taskq-worker
    patch: |
      - op: remove
        path: /spec/replicas
