# Prometheus recording and alert rules. The runbook label refers to a page in docs/operating/runbooks.
groups:
  - name: mortarmq
    rules:
      # A target that has left service discovery has no "up" series.
      - alert: MortarMQDown
        expr: up{job="mortarmq"} == 0 or absent(up{job="mortarmq"})
        for: 1m
        labels: {severity: page, runbook: RB-3}
        annotations:
          summary: '{{ or $labels.instance "every node" }} is down or unreachable'
      - alert: MortarMQBooksDoNotBalance
        expr: >-
          mortarmq_path_obliged_total
          != on(instance, topic, group)
          (mortarmq_topic_messages_delivered_total
          + on(instance, topic, group) sum by(instance, topic, group) (mortarmq_topic_messages_dropped_total)
          + on(instance, topic, group) mortarmq_topic_messages_dlq_total
          + on(instance, topic, group) mortarmq_group_lag)
        labels: {severity: page, runbook: RB-2}
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.group }} does not balance: enqueued messages differ from delivered + dropped + dlq + lag"
      # produced + requeued - before_start - (delivered + dropped + dlq + lag), which is 0 for every group of a topic.
      - record: mortarmq:topic_balance:difference
        expr: >-
          mortarmq_topic_messages_requeued_total
          + ignoring(group) group_left() mortarmq_topic_messages_produced_total
          - mortarmq_topic_messages_before_start
          - mortarmq_topic_messages_delivered_total
          - sum without(reason) (mortarmq_topic_messages_dropped_total)
          - mortarmq_topic_messages_dlq_total
          - mortarmq_group_lag
      - alert: MortarMQTopicDoesNotBalance
        expr: mortarmq:topic_balance:difference != 0
        labels: {severity: page, runbook: RB-2}
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.group }} differs by {{ $value }} from the messages that the topic has stored"
      # The topics and exchanges whose shard has no quorum on a node, so that its figures may be old.
      - record: mortarmq:stale_topic
        expr: mortarmq_topic_shard_info and on(instance, shard) mortarmq_quorum_state == 2
      - record: mortarmq:stale_exchange
        expr: mortarmq_exchange_shard_info and on(instance, shard) mortarmq_quorum_state == 2
      # These rules follow a cluster across failovers, and ignore the stale state of a node without a quorum. If one Prometheus scrapes
      # several clusters, give each a label of its own. Add to "without" every target label that differs between the nodes of a cluster.
      - record: mortarmq:leader_epoch:max
        expr: max without(instance, pod, node) (mortarmq_leader_epoch unless on(instance, shard) mortarmq_quorum_state == 2)
      - record: mortarmq:topic_incarnation:max
        expr: max without(instance, pod, node) (mortarmq_topic_incarnation unless on(instance, topic) mortarmq:stale_topic)
      - record: mortarmq:dead_letters:max
        expr: max without(instance, pod, node) (mortarmq_topic_messages_dlq_total unless on(instance, topic) mortarmq:stale_topic)
      - record: mortarmq:dead_letters_unforwarded:max
        expr: max without(instance, pod, node) (mortarmq_topic_dead_letters_unforwarded unless on(instance, topic) mortarmq:stale_topic)
      - record: mortarmq:unroutable:max
        expr: >-
          max without(instance, pod, node) (
          (mortarmq_exchange_unroutable_total unless on(instance, exchange) mortarmq:stale_exchange)
          or label_replace(
          mortarmq_default_exchange_unroutable_total unless on(instance, shard) mortarmq_quorum_state == 2,
          "exchange", "(default)", "", ""))
      - record: mortarmq:rejected:max
        expr: >-
          max without(instance, pod, node) (
          (mortarmq_exchange_rejected_total unless on(instance, exchange) mortarmq:stale_exchange)
          or label_replace(
          mortarmq_default_exchange_rejected_total unless on(instance, shard) mortarmq_quorum_state == 2,
          "exchange", "(default)", "", ""))
      - record: mortarmq:refused_copies:max
        expr: >-
          max without(instance, pod, node) (
          mortarmq_exchange_refused_copies_total unless on(instance, exchange) mortarmq:stale_exchange)
      # Without metrics_per_partition, this is the sum of a topic's last sequences.
      - record: mortarmq:last_seq:max
        expr: >-
          max without(instance, pod, node) (
          (mortarmq_partition_last_seq or ignoring(partition) mortarmq_topic_messages_produced_total)
          unless on(instance, topic) mortarmq:stale_topic)
      - alert: MortarMQEpochFell
        expr: mortarmq:leader_epoch:max < max_over_time(mortarmq:leader_epoch:max[1h])
        labels: {severity: page, runbook: RB-2}
        annotations:
          summary: "the leader epoch fell to {{ $value }}: the cluster serves older or other data"
      # A topic that is created again starts at sequence 0.
      - alert: MortarMQSequenceFell
        expr: >-
          mortarmq:last_seq:max < max_over_time(mortarmq:last_seq:max[1h])
          unless ignoring(partition) mortarmq:topic_incarnation:max > min_over_time(mortarmq:topic_incarnation:max[1h])
        labels: {severity: page, runbook: RB-2}
        annotations:
          summary: "a last sequence of {{ $labels.topic }} fell: confirmed messages are gone"
      - alert: MortarMQNoQuorum
        expr: mortarmq_quorum_state == 2
        for: 15s
        labels: {severity: page, runbook: RB-1}
        annotations:
          summary: "{{ $labels.instance }} has no quorum or is stalled, and rejects writes"
      # Every node reports on every shard, so this fires even if all replicas of one are down.
      - alert: MortarMQShardHasNoLeader
        expr: max without(instance, pod, node) (mortarmq_shard_has_leader) == 0
        for: 15s
        labels: {severity: page, runbook: RB-9}
        annotations:
          summary: "shard {{ $labels.shard }} has no leader, so its topics are stopped"
      # Only the shard's leader exports this, and it may change while the alert is pending.
      - alert: MortarMQShardLacksReplicas
        expr: max without(instance, pod, node) (mortarmq_shard_missing_replicas) > 0
        for: 5m
        labels: {severity: ticket, runbook: RB-9}
        annotations:
          summary: "shard {{ $labels.shard }} lacks {{ $value }} of its replicas"
      - record: mortarmq:move_copied_bytes:max
        expr: max without(instance, pod, node) (mortarmq_move_copied_bytes)
      - alert: MortarMQMoveStuck
        expr: mortarmq:move_copied_bytes:max and changes(mortarmq:move_copied_bytes:max[3m]) == 0
        for: 5m
        labels: {severity: ticket, runbook: RB-9}
        annotations:
          summary: "move {{ $labels.move }} out of shard {{ $labels.shard }} makes no progress"
      - alert: MortarMQFollowerLags
        expr: mortarmq_replication_lag_bytes > 64 * 1024 * 1024 or mortarmq_replication_catching_up == 1
        for: 5m
        labels: {severity: ticket, runbook: RB-1}
        annotations:
          summary: "node {{ $labels.peer }} is far behind the leader {{ $labels.instance }}; run mortarmq broker status"
      - alert: MortarMQFollowerSilent
        expr: mortarmq_replication_silent_seconds > 30
        for: 1m
        labels: {severity: page, runbook: RB-1}
        annotations:
          summary: "the leader {{ $labels.instance }} gets no response from node {{ $labels.peer }}; writes stop if the cluster loses its majority"
      - alert: MortarMQDiskLow
        expr: mortarmq_disk_low == 1
        labels: {severity: page, runbook: RB-4}
        annotations:
          summary: "{{ $labels.instance }} is rejecting publishes: its disk is nearly full"
      - alert: MortarMQDiskFillsUp
        expr: predict_linear(mortarmq_disk_free_bytes[6h], 24 * 3600) < 0
        for: 30m
        labels: {severity: ticket, runbook: RB-4}
        annotations:
          summary: "{{ $labels.instance }} will run out of disk space within a day at the current rate"
      - alert: MortarMQGroupHoldsRetention
        expr: mortarmq_retention_held_bytes{reason="unsettled"} > 0
        for: 15m
        labels: {severity: ticket, runbook: RB-4}
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.group }} holds {{ $value | humanize1024 }}B past its retention; run mortarmq doctor"
      # A long delay is often intended, so only its cost raises an alert.
      - alert: MortarMQDelayHoldsRetention
        expr: mortarmq_retention_held_bytes{reason="delayed"} > 1024 * 1024 * 1024
        for: 15m
        labels: {severity: ticket, runbook: RB-4}
        annotations:
          summary: "a delayed message holds {{ $value | humanize1024 }}B of {{ $labels.topic }} past its retention; run mortarmq doctor"
      - alert: MortarMQDamage
        expr: mortarmq_scrub_damaged > 0 or mortarmq_group_unreadable > 0
        labels: {severity: page, runbook: RB-2}
        annotations:
          summary: "{{ $labels.instance }} has corrupt data on disk"
      - alert: MortarMQTornTail
        expr: mortarmq_torn_tails_cut_total > 0
        labels: {severity: ticket, runbook: RB-3}
        annotations:
          summary: "{{ $labels.instance }} truncated a torn, unacknowledged batch at its last start"
      - alert: MortarMQSlowFsync
        expr: histogram_quantile(0.99, sum by(instance, le) (rate(mortarmq_journal_fsync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has a p99 fsync latency above 100 ms, which delays every publish and ack"
      - alert: MortarMQCheckpointOld
        expr: mortarmq_checkpoint_age_seconds > 24 * 3600 and mortarmq_journal_bytes > 2e9
        for: 1h
        labels: {severity: ticket, runbook: RB-4}
        annotations:
          summary: "{{ $labels.instance }} has not written a checkpoint for a day, and its journal exceeds 2 GB"
      # A retry queue has a TTL and a dead-letter exchange, and nobody consumes it. It is on time while no message outlasts the TTL.
      - record: mortarmq:retry_queue_on_time
        expr: >-
          mortarmq_group_oldest_ready_seconds <= ignoring(group) group_left() (mortarmq_topic_forward_after_seconds + 60)
          and mortarmq_group_consumers == 0
          and mortarmq_topic_messages_delivered_total == 0
      # Delayed messages, dead letters and the messages of a paused group or a retry queue are meant to wait. A group without consumers
      # also moves when its messages expire into dead letters.
      - alert: MortarMQGroupDoesNotMove
        expr: >-
          mortarmq_group_lag{topic!~"[$]dlq[.].*"} - mortarmq_group_scheduled > 0
          and rate(mortarmq_topic_messages_delivered_total[15m]) == 0
          unless mortarmq_group_paused == 1
          unless mortarmq:retry_queue_on_time
          unless (rate(mortarmq_topic_messages_dlq_total[15m]) > 0 and mortarmq_group_consumers == 0)
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.group }} has unsettled messages but is not acking any; run mortarmq groups describe {{ $labels.topic }}/{{ $labels.group }}"
      - alert: MortarMQOldestReady
        expr: >-
          mortarmq_group_oldest_ready_seconds{topic!~"[$]dlq[.].*"} > 15 * 60
          unless mortarmq_group_paused == 1
          unless mortarmq:retry_queue_on_time
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.group }}: the oldest ready message has waited for {{ $value | humanizeDuration }}"
      # The broker tells a failing task from the retries of a few jobs. The alert outlasts a change of leader.
      - alert: MortarMQTaskFailing
        expr: max without(instance, pod, node) (max_over_time(mortarmq_task_failing[1m])) == 1
        for: 3m
        labels: {severity: ticket, runbook: RB-10}
        annotations:
          summary: "most recent jobs of the task {{ $labels.topic }} fail; run mortarmq tasks {{ $labels.topic }}"
      - alert: MortarMQGroupStaysPaused
        expr: max without(instance, pod, node) (mortarmq_group_paused) == 1
        for: 6h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.group }} has been paused for six hours; run mortarmq groups resume {{ $labels.topic }}/{{ $labels.group }}"
      - alert: MortarMQScheduleBlocked
        expr: mortarmq_schedule_blocked == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "a schedule cannot publish; run mortarmq schedules list {{ $labels.topic }}"
      # Due messages exclude those that wait for a link's delay. A busy link may have a few in any scrape.
      - alert: MortarMQLinkLags
        expr: mortarmq_link_due > 60 * rate(mortarmq_link_copied_total[5m])
        for: 5m
        labels: {severity: ticket, runbook: RB-6}
        annotations:
          summary: "the link from {{ $labels.parent }} to {{ $labels.child }} is stalled or more than a minute behind"
      # With a dead-letter exchange, only the dead letters that stay count.
      - alert: MortarMQDeadLetters
        expr: >-
          increase(mortarmq:dead_letters:max[10m]) > 0
          unless ignoring(group) mortarmq:dead_letters_unforwarded:max == min_over_time(mortarmq:dead_letters_unforwarded:max[10m])
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.topic }}/{{ $labels.group }} has new dead letters; run mortarmq dlq list {{ $labels.topic }}"
      # A publisher without confirms notices neither of these. Exclude the exchanges whose messages need no subscriber.
      - alert: MortarMQUnroutableMessages
        expr: increase(mortarmq:unroutable:max[10m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "messages to the exchange {{ $labels.exchange }} reach no topic; check their routing keys and the bindings"
      - alert: MortarMQRejectedMessages
        expr: increase(mortarmq:rejected:max[10m]) > 0 or increase(mortarmq:refused_copies:max[10m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "a topic refuses messages from the exchange {{ $labels.exchange }}; look for a full queue"
      - alert: MortarMQConnectionsRefused
        expr: increase(mortarmq_connections_refused_total[10m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is rejecting clients at its connection limit; run mortarmq doctor"
      # Lower the threshold if your certificates are renewed later than 14 days before they expire.
      - alert: MortarMQCertificateExpires
        expr: mortarmq_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.certificate }} has expired or expires within 14 days"
      - alert: MortarMQCertificateReloadFails
        expr: mortarmq_tls_reload_failed == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot reload {{ $labels.certificate }}; see its log before you restart it"
