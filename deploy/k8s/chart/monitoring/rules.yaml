# Alerts for every cluster that this Prometheus knows. Only TaskqGone names a namespace, because it
# is about series that are absent; an overlay puts its own namespace there.
#
# Only the leader exports the metrics of tasks, so a change of leader moves them to another pod:
# - Two pods may export them for one scrape. Aggregate with `max`, never with `sum`.
# - No pod exports them during the election, which would restart the clock of `for`.
#   `last_over_time(...[2m:15s])` bridges the gap.
# - `increase` looks at one pod's series, and misses what is counted between the last scrape of the
#   old leader and the first of the new one. The counters are replicated, so compare their values.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: taskq
  labels:
    app.kubernetes.io/name: taskq
    app.kubernetes.io/component: monitoring
spec:
  groups:
    - name: taskq-nodes
      rules:
        - alert: TaskqNoLeader
          expr: sum by (namespace) (tq_is_leader) == 0
          for: 30s
          labels:
            severity: critical
          annotations:
            summary: The taskq cluster in {{ $labels.namespace }} has no leader
            description: >-
              No task can be submitted or claimed. A majority of the nodes must reach each other. See
              `kubectl -n {{ $labels.namespace }} get pods` and `kubectl -n {{ $labels.namespace }} exec
              service/taskq-peers -- taskq cluster status`.
        # Members are counted by the nodes: a pod without an address is no target, and a member may
        # have no pod at all. The second half is for the case that no node answers.
        - alert: TaskqNoMajority
          expr: >-
            max by (namespace) (2 * tq_members_voting - tq_members) <= 0
            or max by (namespace) (up{job="taskq-peers"}) == 0
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: Most nodes of taskq in {{ $labels.namespace }} are down
            description: >-
              No task can be submitted or claimed. See `kubectl -n {{ $labels.namespace }} get pods` and
              `kubectl -n {{ $labels.namespace }} describe pod taskq-0`. If disks are permanently lost,
              see deploy/k8s/recovery.md.
        # Each member has a clock of its own, so a rolling restart may take as long as it needs.
        - alert: TaskqMemberMissing
          expr: last_over_time(max by (namespace, member) (tq_member_healthy)[2m:15s]) == 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: The member {{ $labels.member }} of taskq in {{ $labels.namespace }} is missing or unhealthy
            description: >-
              The cluster tolerates one failure less. `kubectl -n {{ $labels.namespace }} exec
              service/taskq-peers -- taskq cluster status` shows the reason. If the pod was scaled away,
              scale up again, or run `kubectl -n {{ $labels.namespace }} exec service/taskq-peers --
              taskq cluster remove {{ $labels.member }}`.
        - alert: TaskqNodeNotMember
          expr: tq_is_member == 0
          for: 15m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.pod }} of taskq is running, but is not a member"
            description: >-
              It serves nobody, and blocks the eviction of the other pods. Lower the number of replicas,
              or add it with `kubectl -n {{ $labels.namespace }} exec service/taskq-peers -- taskq
              cluster add {{ $labels.pod }} {{ $labels.pod }}.taskq-peers:6380`.
        - alert: TaskqGone
          expr: absent(up{job="taskq-peers",namespace="taskq"})
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: Prometheus finds no taskq node in {{ $labels.namespace }}
            description: >-
              No pod has an address, or Prometheus lacks permission. See `kubectl -n
              {{ $labels.namespace }} get pods` and `kubectl -n {{ $labels.namespace }} describe service
              taskq-peers`.
        - alert: TaskqNodeDown
          expr: up{job="taskq-peers"} == 0
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.pod }} of taskq is down"
            description: >-
              Prometheus cannot scrape it. See `kubectl -n {{ $labels.namespace }} describe pod
              {{ $labels.pod }}`, and its log.
        # By time, or by entries. A member's id is the name of its pod.
        - alert: TaskqNodeBehind
          expr: >-
            max by (namespace, pod) (label_replace(
            last_over_time(max by (namespace, member) (tq_member_behind_seconds)[2m:15s]) > 30,
            "pod", "$1", "member", "(.*)")) or
            max by (namespace) (tq_commit_index) - on (namespace) group_right ()
            min by (namespace, pod) (tq_applied_index unless tq_is_member == 0) > 10000
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.pod }} of taskq is far behind and is not catching up"
            description: Its processor, disk or network is too slow for the load, or it cannot apply an entry.
        # The highest term first: a node whose volume was replaced begins at 0. A rolling restart may
        # move the lead once for each member.
        - alert: TaskqManyElections
          expr: >-
            delta(max by (namespace) (tq_raft_term)[15m:15s]) > 5
            unless delta(max by (namespace) (tq_raft_term)[15m:15s]) <= max by (namespace) (tq_members) + 2
          labels:
            severity: warning
          annotations:
            summary: The leader of taskq in {{ $labels.namespace }} changes frequently
            description: Heartbeats arrive late. Check the network, the disks and the CPU load.
        - alert: TaskqDiskFilling
          expr: predict_linear(tq_disk_free_bytes[1h], 12 * 3600) < 0
          for: 30m
          labels:
            severity: warning
          annotations:
            summary: The volume of {{ $labels.pod }} will be full in less than twelve hours
            description: >-
              Let workers catch up, or raise spec.resources.requests.storage with `kubectl -n
              {{ $labels.namespace }} edit pvc data-{{ $labels.pod }}`.
        - alert: TaskqDiskFull
          expr: tq_growth_refused == 1
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: "{{ $labels.pod }} of taskq reports a full volume"
            description: >-
              Submits are refused with DISK_FULL once too few members have space; tasks can still complete.
              `taskq cluster status` shows which volumes are full: a leader also reports those of its majority.
              Raise spec.resources.requests.storage with `kubectl -n {{ $labels.namespace }} edit pvc
              data-{{ $labels.pod }}`.
        - alert: TaskqConnectionsRefused
          expr: rate(tq_connections_refused_total[5m]) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.pod }} of taskq refuses connections"
            description: The node has reached broker.max_connections.
        - alert: TaskqGatewayDown
          expr: tq_gateway_up == 0
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: The gateway of {{ $labels.pod }} does not respond
            description: This node serves no REST, gRPC or page, and sends no webhooks. See its log.
        - alert: TaskqGatewayRestarts
          expr: sum without (reason) (increase(tq_gateway_restarts_total[30m])) > 2.5
          labels:
            severity: warning
          annotations:
            summary: The gateway of {{ $labels.pod }} keeps freezing or exiting
            description: See the node's log, and check whether the pod runs out of memory.
        - alert: TaskqCertificateEnds
          expr: min by (namespace, pod) (tq_certificate_expiry_seconds) - time() < 7 * 86400
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: A certificate of {{ $labels.pod }} expires in less than seven days
            description: >-
              Renew it in the Secret taskq-tls (docs/operations/certificates.md); nodes reload it without
              a restart. `kubectl -n {{ $labels.namespace }} exec {{ $labels.pod }} -- taskq certs show
              localhost:6379` shows the one in use.
    - name: taskq-tasks
      rules:
        # Gaps are not bridged: leases are rightly overdue while a leader is losing its majority.
        - alert: TaskqOverageLeases
          expr: max by (namespace) (tq_overage_leases) > 0
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: Leases of taskq in {{ $labels.namespace }} are overdue and have not been reclaimed
            description: This is a bug. Please report it with the logs of all nodes.
        # Webhooks need no worker.
        - alert: TaskqNobodyWorks
          expr: >-
            last_over_time(max by (namespace) (
            tq_tasks_by_state{state="ready"} - tq_webhook_deliveries{state="ready"})[2m:15s]) > 0
            and last_over_time(max by (namespace) (tq_workers_connected)[2m:15s]) == 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: Tasks wait in {{ $labels.namespace }}, and there is no worker
            description: >-
              Check that the workers have started, with `kubectl -n {{ $labels.namespace }} get pods` and
              `kubectl -n {{ $labels.namespace }} exec service/taskq-peers -- taskq workers`.
        - alert: TaskqQueueNearlyFull
          expr: last_over_time(max by (namespace, queue) (tq_queue_capacity_used_ratio)[2m:15s]) > 0.8
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: The queue {{ $labels.queue }} in {{ $labels.namespace }} is nearly full
            description: Add workers, or redrive or delete its dead letters; see docs/operations/queues.md.
        # The second half finds a queue's first refusal, before which it has no series.
        - alert: TaskqSubmitsRefused
          expr: >-
            sum by (namespace, queue) (increase(tq_queue_cap_refusals_total[5m])) > 0
            or sum by (namespace, queue) (tq_queue_cap_refusals_total unless tq_queue_cap_refusals_total offset 5m) > 0
          labels:
            severity: warning
          annotations:
            summary: The queue {{ $labels.queue }} in {{ $labels.namespace }} refuses submits
            description: The leader's log names the cause and the remedy; see docs/operations/queues.md.
        - alert: TaskqWorkflowsNearlyFull
          expr: >-
            last_over_time(max by (namespace) (tq_workflows_waiting / tq_workflows_waiting_limit)[2m:15s]) > 0.8
            or last_over_time(max by (namespace) (tq_step_bytes / tq_step_bytes_limit)[2m:15s]) > 0.8
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: The workflows of taskq in {{ $labels.namespace }} are close to their limit
            description: At broker.suspended_max or broker.steps_max_bytes, new workflows are refused with QUEUE_FULL.
        - alert: TaskqQueueBehind
          expr: last_over_time(max by (namespace, queue) (tq_queue_oldest_ready_seconds)[2m:15s]) > 300
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: The queue {{ $labels.queue }} in {{ $labels.namespace }} is {{ $value | humanizeDuration }} behind
            description: Its oldest ready task has waited that long. `taskq queues` shows what it waits for.
        - alert: TaskqQueuesRunOut
          expr: last_over_time(max by (namespace) (tq_queues_lasting / tq_queues_limit)[2m:15s]) > 0.8
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Taskq in {{ $labels.namespace }} is close to the maximum number of queues
            description: At the maximum, submits to new queues are refused; see docs/operations/queues.md.
        # The second half compares with the last value before an outage of up to a day.
        - alert: TaskqDeadLetters
          expr: >-
            max by (namespace) (last_over_time(tq_tasks_total{outcome="dead"}[1m]))
            - min by (namespace) (min_over_time(tq_tasks_total{outcome="dead"}[15m])) > 0
            or max by (namespace) (last_over_time(tq_tasks_total{outcome="dead"}[1m]))
            - max by (namespace) (last_over_time(tq_tasks_total{outcome="dead"}[1d] offset 15m)) > 0
          labels:
            severity: info
          annotations:
            summary: Tasks of taskq in {{ $labels.namespace }} have failed permanently
            description: >-
              Inspect them with `kubectl -n {{ $labels.namespace }} exec service/taskq-peers -- taskq
              dead list`, and retry all of them with `kubectl -n {{ $labels.namespace }} exec
              service/taskq-peers -- taskq dead redrive --all`.
        # Each node counts these for itself, while it leads.
        - alert: TaskqWebhooksOverflow
          expr: sum by (namespace) (increase(tq_webhook_overflows_total[15m])) > 0
          labels:
            severity: warning
          annotations:
            summary: Webhooks of taskq in {{ $labels.namespace }} become dead letters unsent
            description: A receiver is down or too slow. The leader's log names it.
    - name: taskq-flow
      rules:
        - alert: TaskqScheduleLate
          expr: last_over_time(max by (namespace) (tq_schedules_late)[2m:15s]) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: A schedule of taskq in {{ $labels.namespace }} is late
            description: >-
              Run `kubectl -n {{ $labels.namespace }} exec service/taskq-peers -- taskq schedules list`
              to see which one, and what it is waiting for.
        - alert: TaskqDueTimesMissed
          expr: >-
            max by (namespace) (last_over_time(tq_schedule_due_times_total{outcome="missed"}[1m]))
            - min by (namespace) (min_over_time(tq_schedule_due_times_total{outcome="missed"}[15m])) > 0
            or max by (namespace) (last_over_time(tq_schedule_due_times_total{outcome="missed"}[1m]))
            - max by (namespace) (last_over_time(tq_schedule_due_times_total{outcome="missed"}[1d] offset 15m)) > 0
          labels:
            severity: info
          annotations:
            summary: Schedules of taskq in {{ $labels.namespace }} have missed runs
            description: >-
              Their catch_up setting skipped the runs. Find the NAME with `kubectl -n
              {{ $labels.namespace }} exec service/taskq-peers -- taskq schedules list`. `kubectl -n
              {{ $labels.namespace }} exec service/taskq-peers -- taskq schedules backfill NAME --since
              1d` submits the runs of the last day.
        # A busy limit has room for a moment after each run, and a scrape may meet that moment.
        - alert: TaskqLimitHoldsWork
          expr: max by (namespace, limit) (max_over_time(tq_limit_held_tasks[2m])) > 0
          for: 30m
          labels:
            severity: warning
          annotations:
            summary: The limit {{ $labels.limit }} in {{ $labels.namespace }} has held tasks back for 30 minutes
            description: >-
              Tasks arrive faster than the limit allows, or it is closed. See `kubectl -n
              {{ $labels.namespace }} exec service/taskq-peers -- taskq limits list`.
        - alert: TaskqTasksBlocked
          expr: last_over_time(max by (namespace) (tq_blocked_tasks)[2m:15s]) > 0
          for: 1h
          labels:
            severity: info
          annotations:
            summary: Tasks in {{ $labels.namespace }} have been blocked for an hour
            description: Check for a forgotten block. The web page lists blocks under Limits.
    - name: taskq-backups
      rules:
        # By kube-state-metrics. A night may be missed, not two.
        - alert: TaskqBackupMissing
          expr: >-
            time() - (max by (namespace)
            (kube_cronjob_status_last_successful_time{cronjob="taskq-backup"}) or max by (namespace)
            (kube_cronjob_created{cronjob="taskq-backup"})) > 36 * 3600
          for: 1m
          labels:
            severity: warning
          annotations:
            summary: There is no recent backup of taskq in {{ $labels.namespace }}
            description: >-
              See `kubectl -n {{ $labels.namespace }} describe cronjob taskq-backup`, the log of its last
              pod, and whether the backups' volume or bucket is full.
