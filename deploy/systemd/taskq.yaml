# /etc/taskq/taskq.yaml, the same on all three machines: docs/reference/configuration.md has all settings. Which
# node this is, and the secret, are in /etc/taskq/node.env.
# Without API keys, a node serves only clients on its own machine (protected mode). If everybody who can
# reach ports 6379, 8080 and 9090 may read and change all tasks, remove the # from these two lines.
# broker:
#   host: 0.0.0.0
persistence:
  data_dir: /var/lib/taskq/data
  # If the tasks have a disk of their own, mounted there: without it the node does not start.
  # expect_mount: /var/lib/taskq
# Metrics and probes, on port 9091, ask nobody for a key. For a Prometheus on another machine take this
# out, and let nobody else through to the port.
monitoring:
  host: 127.0.0.1
raft:
  enabled: true
  peers:
    - node1=taskq1.example.com:6380
    - node2=taskq2.example.com:6380
    - node3=taskq3.example.com:6380
