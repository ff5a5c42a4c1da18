# Where the network of the cluster honours policies: nodes talk to nodes, clients of this namespace and
# of those that are labelled so to the ports for clients, and nobody to anything else. (The machine's own
# probes always pass.)
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: taskq
  labels: &labels
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: node
spec:
  podSelector:
    matchLabels: *labels
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels: *labels
      ports:
        - port: raft
    - from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels:
              taskq-clients: allowed
      ports:
        - port: client
        - port: rest
        - port: grpc
  egress:
    - to:
        - podSelector:
            matchLabels: *labels
      ports:
        - port: raft
        # Commands that run in a node's pod ask the other nodes, and so does its gateway.
        - port: client
    # DNS. For webhooks, add the component of that name.
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
