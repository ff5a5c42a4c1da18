# For the Prometheus operator and Grafana. It needs their kinds of objects in the cluster.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

resources:
  - service-monitor.yaml
  - network.yaml
  - access.yaml
  # rules.yaml and dashboard.json, which the chart uses too.
  - ../../chart/monitoring
