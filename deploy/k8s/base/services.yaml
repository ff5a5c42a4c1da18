# The nodes by name: taskq-0.taskq-peers and so on. They have to find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: taskq-peers
  labels: &labels
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: *labels
  ports:
    - name: client
      port: 6379
      targetPort: client
    - name: rest
      port: 8080
      targetPort: rest
    - name: grpc
      port: 9090
      targetPort: grpc
    - name: raft
      port: 6380
      targetPort: raft
    - name: monitoring
      port: 9091
      targetPort: monitoring
---
# Where clients begin: any node that is ready. It tells them where the leader is.
apiVersion: v1
kind: Service
metadata:
  name: taskq
  labels:
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: clients
spec:
  selector:
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: node
  ports:
    - name: client
      port: 6379
      targetPort: client
    - name: rest
      port: 8080
      targetPort: rest
    - name: grpc
      port: 9090
      targetPort: grpc
---
# Leads to any node, ready or not, by an address that never changes. Nodes find each other through it
# while DNS still has their old addresses.
apiVersion: v1
kind: Service
metadata:
  name: taskq-discovery
  labels:
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: discovery
spec:
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: node
  ports:
    - name: raft
      port: 6380
      targetPort: raft
