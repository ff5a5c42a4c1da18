# `promtool test rules`: when alerts fire, and when they do not.
rule_files: [rules.yaml]
evaluation_interval: 15s
tests:
  - name: nobody leads
    interval: 15s
    input_series:
      - series: tq_is_leader{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 1x20 0x20
      - series: tq_is_leader{namespace="taskq",pod="taskq-1",job="taskq-peers"}
        values: 0x41
    alert_rule_test:
      - eval_time: 5m
        alertname: TaskqNoLeader
      - eval_time: 6m
        alertname: TaskqNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, namespace: taskq}
            exp_annotations:
              summary: The taskq cluster in taskq has no leader
              description: >-
                No task can be submitted or claimed. A majority of the nodes must reach each other. See
                `kubectl -n taskq get pods` and `kubectl -n taskq exec service/taskq-peers -- taskq
                cluster status`.

  - name: a node does not answer, and is not the only series of that kind
    interval: 15s
    input_series:
      - series: up{namespace="taskq",pod="taskq-1",job="taskq-peers"}
        values: 1x8 0x20
      - series: up{namespace="taskq",pod="other",job="others"}
        values: 0x28
    alert_rule_test:
      - eval_time: 2m
        alertname: TaskqNodeDown
      - eval_time: 5m
        alertname: TaskqNodeDown
        exp_alerts:
          - exp_labels:
              {severity: warning, namespace: taskq, pod: taskq-1, job: taskq-peers}
            exp_annotations:
              summary: taskq-1 of taskq is down
              description: >-
                Prometheus cannot scrape it. See `kubectl -n taskq describe pod taskq-1`, and its log.

  - name: one of three is far behind
    interval: 15s
    input_series:
      - series: tq_commit_index{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 0+1000x60
      - series: tq_applied_index{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 0+1000x60
      - series: tq_applied_index{namespace="taskq",pod="taskq-1",job="taskq-peers"}
        values: 0+1000x60
      - series: tq_applied_index{namespace="taskq",pod="taskq-2",job="taskq-peers"}
        values: 0x60
    alert_rule_test:
      - eval_time: 14m
        alertname: TaskqNodeBehind
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq, pod: taskq-2}
            exp_annotations:
              summary: taskq-2 of taskq is far behind and is not catching up
              description: Its processor, disk or network is too slow for the load, or it cannot apply an entry.

  - name: a member is minutes behind, although it lacks few entries; another has a short lag
    interval: 15s
    input_series:
      - series: tq_member_behind_seconds{namespace="taskq",pod="taskq-0",member="taskq-1"}
        values: 3x60
      - series: tq_member_behind_seconds{namespace="taskq",pod="taskq-0",member="taskq-2"}
        values: 0+10x60
    alert_rule_test:
      - eval_time: 5m
        alertname: TaskqNodeBehind
      - eval_time: 7m
        alertname: TaskqNodeBehind
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq, pod: taskq-2}
            exp_annotations:
              summary: taskq-2 of taskq is far behind and is not catching up
              description: Its processor, disk or network is too slow for the load, or it cannot apply an entry.

  - name: tasks wait and nobody works; for a scrape two nodes say so
    interval: 15s
    input_series:
      - series: tq_tasks_by_state{namespace="taskq",pod="taskq-0",job="taskq-peers",state="ready"}
        values: 5x60 _x20
      - series: tq_webhook_deliveries{namespace="taskq",pod="taskq-0",job="taskq-peers",state="ready"}
        values: 0x60 _x20
      - series: tq_tasks_by_state{namespace="taskq",pod="taskq-1",job="taskq-peers",state="ready"}
        values: _x59 5x20
      - series: tq_webhook_deliveries{namespace="taskq",pod="taskq-1",job="taskq-peers",state="ready"}
        values: _x59 0x20
      - series: tq_workers_connected{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 0x60 _x20
      - series: tq_workers_connected{namespace="taskq",pod="taskq-1",job="taskq-peers"}
        values: _x59 0x20
    alert_rule_test:
      - eval_time: 9m
        alertname: TaskqNobodyWorks
      - eval_time: 15m
        alertname: TaskqNobodyWorks
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq}
            exp_annotations:
              summary: Tasks wait in taskq, and there is no worker
              description: >-
                Check that the workers have started, with `kubectl -n taskq get pods` and `kubectl -n
                taskq exec service/taskq-peers -- taskq workers`.

  - name: a gateway that is down, one that keeps restarting, and webhooks that pile up
    interval: 1m
    input_series:
      - series: tq_gateway_up{namespace="taskq",pod="taskq-0"}
        values: 0x15
      - series: tq_gateway_up{namespace="taskq",pod="taskq-1"}
        values: 1x13 0 1
      - series: tq_gateway_restarts_total{namespace="taskq",pod="taskq-0",reason="exited"}
        values: 0x5 1x10
      - series: tq_gateway_restarts_total{namespace="taskq",pod="taskq-1",reason="exited"}
        values: 0x5 2x10
      - series: tq_gateway_restarts_total{namespace="taskq",pod="taskq-1",reason="frozen"}
        values: 0x5 1x10
      - series: tq_webhook_overflows_total{namespace="taskq",pod="taskq-0"}
        values: 0x12 7x3
      - series: tq_tasks_by_state{namespace="taskq",pod="taskq-0",state="ready"}
        values: 5x15
      - series: tq_webhook_deliveries{namespace="taskq",pod="taskq-0",state="ready"}
        values: 5x15
      - series: tq_workers_connected{namespace="taskq",pod="taskq-0"}
        values: 0x15
    alert_rule_test:
      - eval_time: 14m
        alertname: TaskqGatewayDown
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq, pod: taskq-0}
            exp_annotations:
              summary: The gateway of taskq-0 does not respond
              description: This node serves no REST, gRPC or page, and sends no webhooks. See its log.
      - eval_time: 14m
        alertname: TaskqGatewayRestarts
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq, pod: taskq-1}
            exp_annotations:
              summary: The gateway of taskq-1 keeps freezing or exiting
              description: See the node's log, and check whether the pod runs out of memory.
      - eval_time: 14m
        alertname: TaskqWebhooksOverflow
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq}
            exp_annotations:
              summary: Webhooks of taskq in taskq become dead letters unsent
              description: A receiver is down or too slow. The leader's log names it.
      - eval_time: 14m
        alertname: TaskqNobodyWorks

  - name: a disk that will be full in three hours, and one that will not
    interval: 1m
    input_series:
      - series: tq_disk_free_bytes{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 24000000000-100000000x120
      - series: tq_disk_free_bytes{namespace="taskq",pod="taskq-1",job="taskq-peers"}
        values: 24000000000-1000000x120
    alert_rule_test:
      - eval_time: 2h
        alertname: TaskqDiskFilling
        exp_alerts:
          - exp_labels:
              {severity: warning, namespace: taskq, pod: taskq-0, job: taskq-peers}
            exp_annotations:
              summary: The volume of taskq-0 will be full in less than twelve hours
              description: >-
                Let workers catch up, or raise spec.resources.requests.storage with `kubectl -n taskq
                edit pvc data-taskq-0`.

  - name: leases over their end
    interval: 15s
    input_series:
      - series: tq_overage_leases{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 0x4 1x20
    alert_rule_test:
      - eval_time: 1m
        alertname: TaskqOverageLeases
      - eval_time: 3m
        alertname: TaskqOverageLeases
        exp_alerts:
          - exp_labels: {severity: critical, namespace: taskq}
            exp_annotations:
              summary: Leases of taskq in taskq are overdue and have not been reclaimed
              description: This is a bug. Please report it with the logs of all nodes.

  - name: a certificate that ends in five days
    interval: 1m
    input_series:
      - series: tq_certificate_expiry_seconds{namespace="taskq",pod="taskq-0",job="taskq-peers",setting="api.cert_file"}
        values: 432000x130
      - series: tq_certificate_expiry_seconds{namespace="taskq",pod="taskq-1",job="taskq-peers",setting="api.cert_file"}
        values: 8640000x130
    alert_rule_test:
      - eval_time: 2h
        alertname: TaskqCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq, pod: taskq-0}
            exp_annotations:
              summary: A certificate of taskq-0 expires in less than seven days
              description: >-
                Renew it in the Secret taskq-tls (docs/operations/certificates.md); nodes reload it
                without a restart. `kubectl -n taskq exec taskq-0 -- taskq certs show localhost:6379`
                shows the one in use.

  - name: all nodes run, but none answers
    interval: 15s
    input_series:
      - series: up{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 1x8 0x20
      - series: up{namespace="taskq",pod="taskq-1",job="taskq-peers"}
        values: 1x8 0x20
      - series: up{namespace="taskq",pod="taskq-2",job="taskq-peers"}
        values: 1x8 0x20
      - series: tq_is_leader{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 1x8 stale
    alert_rule_test:
      - eval_time: 2m
        alertname: TaskqNoMajority
      - eval_time: 4m
        alertname: TaskqNoMajority
        exp_alerts:
          - exp_labels: {severity: critical, namespace: taskq}
            exp_annotations: &no_majority
              summary: Most nodes of taskq in taskq are down
              description: >-
                No task can be submitted or claimed. See `kubectl -n taskq get pods` and `kubectl -n
                taskq describe pod taskq-0`. If disks are permanently lost, see deploy/k8s/recovery.md.

  - name: two of five members are left; elsewhere the only member runs
    interval: 15s
    input_series:
      - series: up{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 1x28
      - series: up{namespace="taskq",pod="taskq-1",job="taskq-peers"}
        values: 1x28
      - series: tq_members{namespace="taskq",pod="taskq-0"}
        values: 5x28
      - series: tq_members_voting{namespace="taskq",pod="taskq-0"}
        values: 3x8 2x19
      - series: up{namespace="single",pod="taskq-0",job="taskq-peers"}
        values: 1x28
      - series: tq_members{namespace="single",pod="taskq-0"}
        values: 1x28
      - series: tq_members_voting{namespace="single",pod="taskq-0"}
        values: 1x28
    alert_rule_test:
      - eval_time: 2m
        alertname: TaskqNoMajority
      - eval_time: 4m
        alertname: TaskqNoMajority
        exp_alerts:
          - exp_labels: {severity: critical, namespace: taskq}
            exp_annotations: *no_majority

  - name: a member without a pod, while the leader changes; a slow rolling restart elsewhere
    interval: 1m
    input_series:
      - series: tq_member_healthy{namespace="taskq",pod="taskq-0",member="taskq-4"}
        values: 1 0x3 stale
      - series: tq_member_healthy{namespace="taskq",pod="taskq-1",member="taskq-4"}
        values: _x6 0x4
      - series: tq_member_healthy{namespace="rolling",pod="taskq-0",member="taskq-2"}
        values: 0x3 1x6
      - series: tq_member_healthy{namespace="rolling",pod="taskq-0",member="taskq-1"}
        values: 1x3 0x3 1x2
    alert_rule_test:
      - eval_time: 5m
        alertname: TaskqMemberMissing
      - eval_time: 7m
        alertname: TaskqMemberMissing
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq, member: taskq-4}
            exp_annotations:
              summary: The member taskq-4 of taskq in taskq is missing or unhealthy
              description: >-
                The cluster tolerates one failure less. `kubectl -n taskq exec service/taskq-peers --
                taskq cluster status` shows the reason. If the pod was scaled away, scale up again, or
                run `kubectl -n taskq exec service/taskq-peers -- taskq cluster remove taskq-4`.

  - name: a removed node is not behind, and seven members that restart make no frequent elections
    interval: 1m
    input_series:
      - series: tq_commit_index{namespace="taskq",pod="taskq-0"}
        values: 20000x16
      - series: tq_applied_index{namespace="taskq",pod="taskq-7"}
        values: 9x16
      - series: tq_is_member{namespace="taskq",pod="taskq-7"}
        values: 0x16
      - series: tq_members{namespace="taskq",pod="taskq-0"}
        values: 7x16
      - series: tq_raft_term{namespace="taskq",pod="taskq-0"}
        values: 2x8 2+1x7
    alert_rule_test:
      - eval_time: 16m
        alertname: TaskqNodeBehind
      - eval_time: 16m
        alertname: TaskqManyElections
      - eval_time: 16m
        alertname: TaskqNodeNotMember
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq, pod: taskq-7}
            exp_annotations:
              summary: taskq-7 of taskq is running, but is not a member
              description: >-
                It serves nobody, and blocks the eviction of the other pods. Lower the number of
                replicas, or add it with `kubectl -n taskq exec service/taskq-peers -- taskq cluster add
                taskq-7 taskq-7.taskq-peers:6380`.

  - name: one of three is away
    interval: 15s
    input_series:
      - series: up{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 1x60
      - series: up{namespace="taskq",pod="taskq-1",job="taskq-peers"}
        values: 1x60
      - series: up{namespace="taskq",pod="taskq-2",job="taskq-peers"}
        values: 1x8 0x52
    alert_rule_test:
      - eval_time: 10m
        alertname: TaskqNoMajority
      - eval_time: 10m
        alertname: TaskqGone

  - name: all pods wait for a machine; another cluster runs
    interval: 15s
    input_series:
      - series: up{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 1x8 stale
      - series: up{namespace="another",pod="taskq-0",job="taskq-peers"}
        values: 1x60
    alert_rule_test:
      - eval_time: 2m
        alertname: TaskqGone
      - eval_time: 5m
        alertname: TaskqGone
        exp_alerts:
          - exp_labels: {severity: critical, namespace: taskq, job: taskq-peers}
            exp_annotations:
              summary: Prometheus finds no taskq node in taskq
              description: >-
                No pod has an address, or Prometheus lacks permission. See `kubectl -n taskq get pods`
                and `kubectl -n taskq describe service taskq-peers`.

  - name: a replaced volume, whose node says term 0 for a scrape
    interval: 15s
    input_series:
      - series: tq_raft_term{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 20x80
      - series: tq_raft_term{namespace="taskq",pod="taskq-1",job="taskq-peers",instance="before"}
        values: 20x20 stale
      - series: tq_raft_term{namespace="taskq",pod="taskq-1",job="taskq-peers",instance="after"}
        values: _x21 0 20x58
    alert_rule_test:
      - eval_time: 6m
        alertname: TaskqManyElections
      - eval_time: 15m
        alertname: TaskqManyElections

  - name: one election after the other
    interval: 15s
    input_series:
      - series: tq_raft_term{namespace="taskq",pod="taskq-0",job="taskq-peers"}
        values: 20x40 20+1x40
      - series: tq_raft_term{namespace="taskq",pod="taskq-1",job="taskq-peers"}
        values: 20x40 20+1x40
    alert_rule_test:
      - eval_time: 9m
        alertname: TaskqManyElections
      - eval_time: 15m
        alertname: TaskqManyElections
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq}
            exp_annotations:
              summary: The leader of taskq in taskq changes frequently
              description: >-
                Heartbeats arrive late. Check the network, the disks and the CPU load.

  - name: a backup of 36 hours ago (in seconds -129600), and never one in 36 hours
    interval: 15s
    input_series:
      - series: kube_cronjob_status_last_successful_time{namespace="taskq",cronjob="taskq-backup",job="kube-state-metrics"}
        values: -129300x60
      - series: kube_cronjob_created{namespace="taskq",cronjob="taskq-backup",job="kube-state-metrics"}
        values: -900000x60
      - series: kube_cronjob_created{namespace="never",cronjob="taskq-backup",job="kube-state-metrics"}
        values: -129000x60
      - series: kube_cronjob_created{namespace="fresh",cronjob="taskq-backup",job="kube-state-metrics"}
        values: 0x60
      - series: kube_cronjob_created{namespace="others",cronjob="reports",job="kube-state-metrics"}
        values: -900000x60
    alert_rule_test:
      - eval_time: 4m
        alertname: TaskqBackupMissing
      - eval_time: 7m
        alertname: TaskqBackupMissing
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq}
            exp_annotations: &missing
              summary: There is no recent backup of taskq in taskq
              description: >-
                See `kubectl -n taskq describe cronjob taskq-backup`, the log of its last pod, and
                whether the backups' volume or bucket is full.
      - eval_time: 12m
        alertname: TaskqBackupMissing
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq}
            exp_annotations: *missing
          - exp_labels: {severity: warning, namespace: never}
            exp_annotations:
              summary: There is no recent backup of taskq in never
              description: >-
                See `kubectl -n never describe cronjob taskq-backup`, the log of its last pod, and
                whether the backups' volume or bucket is full.

  - name: a schedule of taskq in taskq is late
    interval: 15s
    input_series:
      - series: tq_schedules_late{namespace="taskq",pod="taskq-0"}
        values: 0x20 1x60
    alert_rule_test:
      - eval_time: 9m
        alertname: TaskqScheduleLate
      - eval_time: 12m
        alertname: TaskqScheduleLate
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq}
            exp_annotations:
              summary: A schedule of taskq in taskq is late
              description: >-
                Run `kubectl -n taskq exec service/taskq-peers -- taskq schedules list` to see which one,
                and what it is waiting for.

  - name: schedules of taskq in taskq have missed runs
    interval: 15s
    input_series:
      - series: tq_schedule_due_times_total{namespace="taskq",pod="taskq-0",outcome="missed"}
        values: 3x20 5x60
    alert_rule_test:
      - eval_time: 4m
        alertname: TaskqDueTimesMissed
      - eval_time: 7m
        alertname: TaskqDueTimesMissed
        exp_alerts:
          - exp_labels: {severity: info, namespace: taskq}
            exp_annotations:
              summary: Schedules of taskq in taskq have missed runs
              description: >-
                Their catch_up setting skipped the runs. Find the NAME with `kubectl -n taskq exec
                service/taskq-peers -- taskq schedules list`. `kubectl -n taskq exec service/taskq-peers
                -- taskq schedules backfill NAME --since 1d` submits the runs of the last day.

  - name: the limit openai in taskq has held tasks back for 30 minutes
    interval: 15s
    input_series:
      - series: tq_limit_held_tasks{namespace="taskq",pod="taskq-0",limit="openai"}
        values: 9x60 0 9x80
    alert_rule_test:
      - eval_time: 29m
        alertname: TaskqLimitHoldsWork
      - eval_time: 32m
        alertname: TaskqLimitHoldsWork
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq, limit: openai}
            exp_annotations:
              summary: The limit openai in taskq has held tasks back for 30 minutes
              description: >-
                Tasks arrive faster than the limit allows, or it is closed. See `kubectl -n taskq exec
                service/taskq-peers -- taskq limits list`.

  - name: tasks in taskq have been blocked for an hour
    interval: 15s
    input_series:
      - series: tq_blocked_tasks{namespace="taskq",pod="taskq-0"}
        values: 4x250
    alert_rule_test:
      - eval_time: 59m
        alertname: TaskqTasksBlocked
      - eval_time: 61m
        alertname: TaskqTasksBlocked
        exp_alerts:
          - exp_labels: {severity: info, namespace: taskq}
            exp_annotations:
              summary: Tasks in taskq have been blocked for an hour
              description: Check for a forgotten block. The web page lists blocks under Limits.

  - name: tasks die between the last scrape of one leader and the first of the next
    interval: 15s
    input_series:
      - series: tq_tasks_total{namespace="taskq",pod="taskq-0",outcome="dead"}
        values: 7x20 stale
      - series: tq_tasks_total{namespace="taskq",pod="taskq-1",outcome="dead"}
        values: _x23 9x80
    alert_rule_test:
      - eval_time: 5m
        alertname: TaskqDeadLetters
      - eval_time: 7m
        alertname: TaskqDeadLetters
        exp_alerts:
          - exp_labels: {severity: info, namespace: taskq}
            exp_annotations:
              summary: Tasks of taskq in taskq have failed permanently
              description: >-
                Inspect them with `kubectl -n taskq exec service/taskq-peers -- taskq dead list`, and
                retry all of them with `kubectl -n taskq exec service/taskq-peers -- taskq dead redrive
                --all`.
      - eval_time: 22m
        alertname: TaskqDeadLetters

  - name: leadership returns to a pod long after the last death
    interval: 15s
    input_series:
      - series: tq_tasks_total{namespace="taskq",pod="taskq-0",outcome="dead"}
        values: 5x3 stale _x83 7x10
      - series: tq_tasks_total{namespace="taskq",pod="taskq-1",outcome="dead"}
        values: _x4 7x83 stale
    alert_rule_test:
      - eval_time: 23m
        alertname: TaskqDeadLetters

  - name: a restored cluster counts from a lower value
    interval: 15s
    input_series:
      - series: tq_tasks_total{namespace="taskq",pod="taskq-0",outcome="dead"}
        values: 90x8 stale _x8 40x20 41x8
    alert_rule_test:
      - eval_time: 8m
        alertname: TaskqDeadLetters
      - eval_time: 11m
        alertname: TaskqDeadLetters
        exp_alerts:
          - exp_labels: {severity: info, namespace: taskq}
            exp_annotations:
              summary: Tasks of taskq in taskq have failed permanently
              description: >-
                Inspect them with `kubectl -n taskq exec service/taskq-peers -- taskq dead list`, and
                retry all of them with `kubectl -n taskq exec service/taskq-peers -- taskq dead redrive
                --all`.

  - name: runs are missed during an outage of half an hour
    interval: 1m
    input_series:
      - series: tq_schedule_due_times_total{namespace="taskq",pod="taskq-0",outcome="missed"}
        values: 3x2 stale
      - series: tq_schedule_due_times_total{namespace="taskq",pod="taskq-1",outcome="missed"}
        values: _x33 8x20
    alert_rule_test:
      - eval_time: 30m
        alertname: TaskqDueTimesMissed
      - eval_time: 35m
        alertname: TaskqDueTimesMissed
        exp_alerts:
          - exp_labels: {severity: info, namespace: taskq}
            exp_annotations:
              summary: Schedules of taskq in taskq have missed runs
              description: >-
                Their catch_up setting skipped the runs. Find the NAME with `kubectl -n taskq exec
                service/taskq-peers -- taskq schedules list`. `kubectl -n taskq exec service/taskq-peers
                -- taskq schedules backfill NAME --since 1d` submits the runs of the last day.
      - eval_time: 50m
        alertname: TaskqDueTimesMissed

  - name: workflows come close to either limit, through an election
    interval: 15s
    input_series:
      - series: tq_workflows_waiting{namespace="taskq",pod="taskq-0"}
        values: 90x14 stale
      - series: tq_workflows_waiting{namespace="taskq",pod="taskq-1"}
        values: _x18 90x10 10x70
      - series: tq_workflows_waiting_limit{namespace="taskq",pod="taskq-0"}
        values: 100x14 stale
      - series: tq_workflows_waiting_limit{namespace="taskq",pod="taskq-1"}
        values: _x18 100x80
      - series: tq_step_bytes{namespace="taskq",pod="taskq-1"}
        values: _x18 10x30 90x50
      - series: tq_step_bytes_limit{namespace="taskq",pod="taskq-1"}
        values: _x18 100x80
    alert_rule_test:
      - eval_time: 6m
        alertname: TaskqWorkflowsNearlyFull
        exp_alerts: &nearly_full
          - exp_labels: {severity: warning, namespace: taskq}
            exp_annotations:
              summary: The workflows of taskq in taskq are close to their limit
              description: At broker.suspended_max or broker.steps_max_bytes, new workflows are refused with QUEUE_FULL.
      - eval_time: 11m
        alertname: TaskqWorkflowsNearlyFull
      - eval_time: 19m
        alertname: TaskqWorkflowsNearlyFull
        exp_alerts: *nearly_full

  - name: an election does not restart the clocks of alerts
    interval: 15s
    input_series:
      - series: tq_tasks_by_state{namespace="taskq",pod="taskq-0",state="ready"}
        values: 5x14 stale
      - series: tq_webhook_deliveries{namespace="taskq",pod="taskq-0",state="ready"}
        values: 0x14 stale
      - series: tq_tasks_by_state{namespace="taskq",pod="taskq-1",state="ready"}
        values: _x18 5x30
      - series: tq_webhook_deliveries{namespace="taskq",pod="taskq-1",state="ready"}
        values: _x18 0x30
      - series: tq_workers_connected{namespace="taskq",pod="taskq-0"}
        values: 0x14 stale
      - series: tq_workers_connected{namespace="taskq",pod="taskq-1"}
        values: _x18 0x30
      - series: tq_queue_capacity_used_ratio{namespace="taskq",pod="taskq-0",queue="imports"}
        values: 0.9x14 stale
      - series: tq_queue_capacity_used_ratio{namespace="taskq",pod="taskq-1",queue="imports"}
        values: _x18 0.9x30
      - series: tq_queues_lasting{namespace="taskq",pod="taskq-0"}
        values: 90x14 stale
      - series: tq_queues_lasting{namespace="taskq",pod="taskq-1"}
        values: _x18 90x30
      - series: tq_queues_limit{namespace="taskq",pod="taskq-0"}
        values: 100x14 stale
      - series: tq_queues_limit{namespace="taskq",pod="taskq-1"}
        values: _x18 100x30
      - series: tq_schedules_late{namespace="taskq",pod="taskq-0"}
        values: 1x14 stale
      - series: tq_schedules_late{namespace="taskq",pod="taskq-1"}
        values: _x18 1x30
      - series: tq_blocked_tasks{namespace="taskq",pod="taskq-0"}
        values: 4x14 stale
      - series: tq_blocked_tasks{namespace="taskq",pod="taskq-1"}
        values: _x18 4x240
    alert_rule_test:
      - eval_time: 6m
        alertname: TaskqQueueNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq, queue: imports}
            exp_annotations:
              summary: The queue imports in taskq is nearly full
              description: Add workers, or redrive or delete its dead letters; see docs/operations/queues.md.
      - eval_time: 6m
        alertname: TaskqQueuesRunOut
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq}
            exp_annotations:
              summary: Taskq in taskq is close to the maximum number of queues
              description: At the maximum, submits to new queues are refused; see docs/operations/queues.md.
      - eval_time: 6m
        alertname: TaskqScheduleLate
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq}
            exp_annotations:
              summary: A schedule of taskq in taskq is late
              description: >-
                Run `kubectl -n taskq exec service/taskq-peers -- taskq schedules list` to see which one,
                and what it is waiting for.
      - eval_time: 11m
        alertname: TaskqNobodyWorks
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq}
            exp_annotations:
              summary: Tasks wait in taskq, and there is no worker
              description: >-
                Check that the workers have started, with `kubectl -n taskq get pods` and `kubectl -n
                taskq exec service/taskq-peers -- taskq workers`.
      - eval_time: 61m
        alertname: TaskqTasksBlocked
        exp_alerts:
          - exp_labels: {severity: info, namespace: taskq}
            exp_annotations:
              summary: Tasks in taskq have been blocked for an hour
              description: Check for a forgotten block. The web page lists blocks under Limits.
  - name: one queue fills, and another one does not
    interval: 15s
    input_series:
      - series: tq_queue_capacity_used_ratio{namespace="taskq",pod="taskq-0",queue="imports"}
        values: 0.7x8 0.9x32
      - series: tq_queue_capacity_used_ratio{namespace="taskq",pod="taskq-0",queue="mails"}
        values: 0.7x40
    alert_rule_test:
      - eval_time: 6m
        alertname: TaskqQueueNearlyFull
      - eval_time: 8m
        alertname: TaskqQueueNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq, queue: imports}
            exp_annotations:
              summary: The queue imports in taskq is nearly full
              description: Add workers, or redrive or delete its dead letters; see docs/operations/queues.md.
  - name: a queue refuses a submit for the first time, and later another
    interval: 15s
    input_series:
      - series: tq_queue_cap_refusals_total{namespace="taskq",pod="taskq-0",queue="imports"}
        values: _x8 1x52 2x20
      - series: tq_queue_cap_refusals_total{namespace="taskq",pod="taskq-0",queue="capped"}
        values: 0x80
    alert_rule_test:
      - eval_time: 1m
        alertname: TaskqSubmitsRefused
      - eval_time: 3m
        alertname: TaskqSubmitsRefused
        exp_alerts: &refused
          - exp_labels: {severity: warning, namespace: taskq, queue: imports}
            exp_annotations:
              summary: The queue imports in taskq refuses submits
              description: The leader's log names the cause and the remedy; see docs/operations/queues.md.
      - eval_time: 10m
        alertname: TaskqSubmitsRefused
      - eval_time: 17m
        alertname: TaskqSubmitsRefused
        exp_alerts: *refused

  - name: a queue falls behind across a change of leader, and another one catches up
    interval: 15s
    input_series:
      - series: tq_queue_oldest_ready_seconds{namespace="taskq",pod="taskq-0",queue="reports"}
        values: 0+15x40 stale
      - series: tq_queue_oldest_ready_seconds{namespace="taskq",pod="taskq-1",queue="reports"}
        values: _x43 645+15x40
      - series: tq_queue_oldest_ready_seconds{namespace="taskq",pod="taskq-0",queue="mail"}
        values: 0+15x30 0x9 stale
    alert_rule_test:
      - eval_time: 14m
        alertname: TaskqQueueBehind
      - eval_time: 16m
        alertname: TaskqQueueBehind
        exp_alerts:
          - exp_labels: {severity: warning, namespace: taskq, queue: reports}
            exp_annotations:
              summary: The queue reports in taskq is 16m 0s behind
              description: Its oldest ready task has waited that long. `taskq queues` shows what it waits for.
