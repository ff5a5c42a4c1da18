# A cluster of three nodes and a worker of an example app, on one machine, to try it out:
#
#     docker compose up --build
#
# docs/operations/containers.md says what to do with it, and what to change for more than trying it out.

x-node: &node
  image: taskq
  build: .
  # A node that stops hands the lead over and writes its state: seconds, unless the disk is slow.
  stop_grace_period: 30s
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    # Ready: it serves, and has kept up with the leader for some seconds (docs/operations/health.md).
    # `http.client` asks the node itself: `urllib` would ask the proxy that http_proxy names.
    test:
      - CMD
      - python
      - -c
      - |
        import http.client
        node = http.client.HTTPConnection("127.0.0.1", 9091, timeout=4)
        node.request("GET", "/readyz")
        raise SystemExit(node.getresponse().status != 200)
    interval: 5s
    timeout: 5s
    start_period: 60s

x-settings: &settings
  # Ends protected mode: the worker and the published ports reach a node from outside its container.
  # The nodes have no API keys, so the ports below are published only on the host's loopback address.
  TASKQ_BROKER__HOST: 0.0.0.0
  TASKQ_RAFT__ENABLED: "true"
  TASKQ_RAFT__PEERS: node1=node1:6380,node2=node2:6380,node3=node3:6380
  # Who knows it is a node of the cluster: set your own in the environment or in `.env`.
  TASKQ_RAFT__SECRET: ${TASKQ_RAFT__SECRET:-only to try it out}

services:
  node1:
    <<: *node
    environment:
      <<: *settings
      TASKQ_RAFT__NODE_ID: node1
      # What clients are told about this node. Those on the host cannot use it: they stay with the
      # ports below, behind which any node passes on what is for the leader.
      TASKQ_BROKER__ADVERTISE: node1:6379
    # Clients; REST and the page; gRPC, away from 9090, where a host may have its Prometheus.
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:8080:8080", "127.0.0.1:9190:9090"]
    volumes: ["node1:/var/lib/taskq"]

  node2:
    <<: *node
    environment:
      <<: *settings
      TASKQ_RAFT__NODE_ID: node2
      TASKQ_BROKER__ADVERTISE: node2:6379
    ports: ["127.0.0.1:6380:6379", "127.0.0.1:8081:8080", "127.0.0.1:9191:9090"]
    volumes: ["node2:/var/lib/taskq"]

  node3:
    <<: *node
    environment:
      <<: *settings
      TASKQ_RAFT__NODE_ID: node3
      TASKQ_BROKER__ADVERTISE: node3:6379
    ports: ["127.0.0.1:6381:6379", "127.0.0.1:8082:8080", "127.0.0.1:9192:9090"]
    volumes: ["node3:/var/lib/taskq"]

  worker:
    image: taskq
    command: ["taskq", "worker", "stages:app"]
    environment:
      TASKQ_URL: taskq://node1:6379,node2:6379,node3:6379
    working_dir: /app
    volumes: ["./examples/pipeline:/app:ro"]
    # Longer than worker.graceful_shutdown_timeout_secs: running tasks end first.
    stop_grace_period: 70s
    # A worker that has not heard of the cluster for 60 s ends; the next one tries again.
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    depends_on: [node1, node2, node3]

volumes:
  node1:
  node2:
  node3:
