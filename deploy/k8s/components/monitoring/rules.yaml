# What a person should hear of. What nodes say of tasks comes from the leader alone; for the time of
# one scrape after a change of leader two may say it, so `max` goes over the nodes, never `sum`. The
# rules hold for every cluster that this Prometheus knows, but for one that names its namespace,
# because of what is not there nothing else could: an overlay puts its own there.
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
            summary: Nobody leads the taskq cluster in {{ $labels.namespace }}
            description: >-
              No task is taken or given out. A majority of the nodes has to run and reach each
              other: kubectl get pods, taskq cluster status.
        # Also of pods that have no address, and so are no targets. One alone is never a majority; of
        # more that are none TaskqNoLeader tells.
        - alert: TaskqNoMajority
          expr: sum by (namespace) (up{job="taskq-peers"}) < 2
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: Most nodes of taskq in {{ $labels.namespace }} do not answer
            description: >-
              No task is taken or given out. kubectl get pods, kubectl describe pod taskq-0. Where
              disks are lost for good: docs/operations/quorum-lost.md.
        - alert: TaskqGone
          expr: absent(up{job="taskq-peers",namespace="taskq"})
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: Prometheus knows no node of taskq in {{ $labels.namespace }}
            description: >-
              No pod has an address, or Prometheus may not look: kubectl get pods, kubectl get
              endpoints taskq-peers.
        - alert: TaskqNodeDown
          expr: up{job="taskq-peers"} == 0
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.pod }} of taskq does not answer"
            description: Of three nodes one may be away, not two.
        - alert: TaskqNodeBehind
          expr: >-
            max by (namespace) (tq_commit_index) - on (namespace) group_right ()
            min by (namespace, pod) (tq_applied_index) > 10000
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.pod }} of taskq is far behind and does not catch up"
            description: Its disk is too slow, or it cannot apply what the others have applied.
        # The highest term first: a node whose volume was replaced begins at 0.
        - alert: TaskqManyElections
          expr: delta(max by (namespace) (tq_raft_term)[15m:15s]) > 5
          labels:
            severity: warning
          annotations:
            summary: The leader of taskq in {{ $labels.namespace }} changes again and again
            description: Nodes do not hear each other in time, because of network, disk or processor.
        - alert: TaskqDiskFilling
          expr: predict_linear(tq_disk_free_bytes[1h], 12 * 3600) < 0
          for: 30m
          labels:
            severity: warning
          annotations:
            summary: The volume of {{ $labels.pod }} will be full in less than twelve hours
            description: Enlarge the claim (kubectl patch pvc), or let workers catch up.
        - alert: TaskqDiskFull
          expr: tq_growth_refused == 1
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: "{{ $labels.pod }} of taskq refuses what grows: its volume is full"
            description: >-
              Submits are refused with DISK_FULL while this node leads; completions go on. Enlarge
              the claim (kubectl patch pvc).
        - alert: TaskqConnectionsRefused
          expr: rate(tq_connections_refused_total[5m]) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.pod }} of taskq turns clients away"
            description: More connections than broker.max_connections.
        - alert: TaskqCertificateEnds
          expr: min by (namespace, pod) (tq_certificate_expiry_seconds) - time() < 7 * 86400
          for: 1h
          labels:
            severity: warning
          annotations:
            summary: A certificate of {{ $labels.pod }} ends in less than seven days
            description: >-
              Put new ones into the Secret taskq-tls; nodes take them over while they run. taskq certs
              show tells which.
    - name: taskq-tasks
      rules:
        - alert: TaskqOverageLeases
          expr: max by (namespace) (tq_overage_leases) > 0
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: Leases of taskq in {{ $labels.namespace }} are over their end and not taken back
            description: This must never be. Please report it with the logs of all nodes.
        - alert: TaskqNobodyWorks
          expr: >-
            max by (namespace) (tq_tasks_by_state{state="ready"}) > 0
            and max by (namespace) (tq_workers_connected) == 0
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: Tasks wait in {{ $labels.namespace }}, and there is no worker
            description: "taskq workers; kubectl get pods: did workers not start?"
        - alert: TaskqNearlyFull
          expr: >-
            max by (namespace) (tq_waiting_bytes) / max by (namespace) (tq_waiting_bytes_limit) > 0.8
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: The queues of taskq in {{ $labels.namespace }} are nearly full
            description: Beyond broker.queue_bytes_threshold submits are refused with QUEUE_FULL.
        - alert: TaskqQueuesRunOut
          expr: max by (namespace) (tq_queues_lasting) / max by (namespace) (tq_queues_limit) > 0.8
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: Taskq in {{ $labels.namespace }} has nearly as many queues as there may be
            description: Then a submit to a new queue is refused; see docs/operations/queues.md.
        - alert: TaskqDeadLetters
          expr: max by (namespace) (increase(tq_tasks_total{outcome="dead"}[15m])) > 0
          labels:
            severity: info
          annotations:
            summary: Tasks of taskq in {{ $labels.namespace }} have failed for good
            description: "taskq dead list; taskq dead redrive."
    - name: taskq-flow
      rules:
        - alert: TaskqScheduleLate
          expr: max by (namespace) (tq_schedules_late) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: A schedule of taskq in {{ $labels.namespace }} is late
            description: taskq schedules list says which, and what it waits for.
        - alert: TaskqDueTimesMissed
          expr: max by (namespace) (increase(tq_schedule_due_times_total{outcome="missed"}[15m])) > 0
          labels:
            severity: info
          annotations:
            summary: Schedules of taskq in {{ $labels.namespace }} have left out due times
            description: Their catch_up says so. A backfill runs them.
        # A busy limit has room for a moment after each run, and a scrape may meet that moment.
        - alert: TaskqLimitHoldsWork
          expr: max by (namespace, limit) (max_over_time(tq_limit_held_tasks[2m])) > 0
          for: 30m
          labels:
            severity: warning
          annotations:
            summary: The limit {{ $labels.limit }} in {{ $labels.namespace }} has held tasks back for 30 minutes
            description: More work comes than it allows, or it is closed. See taskq limits list.
        - alert: TaskqTasksBlocked
          expr: max by (namespace) (tq_blocked_tasks) > 0
          for: 1h
          labels:
            severity: info
          annotations:
            summary: Tasks in {{ $labels.namespace }} have been blocked for an hour
            description: Was a block forgotten? The page lists blocks under Limits.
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
            summary: There is no new backup of taskq in {{ $labels.namespace }}
            description: "kubectl get jobs, kubectl logs job/...: is the claim taskq-backups full?"
