# The alerts and the dashboard, for components/monitoring. They are here because a chart can read only
# its own files.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - rules.yaml

# Grafana's sidecar takes dashboards from ConfigMaps with this label.
configMapGenerator:
  - name: taskq-dashboard
    files: [taskq.json=dashboard.json]
    options:
      disableNameSuffixHash: true
      labels:
        grafana_dashboard: "1"
