# Tests that each alert fires on its condition and not earlier. Run them with: promtool test rules ops/alerts.test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a healthy node raises no alert
    interval: 1m
    input_series:
      - {series: 'up{job="mortarmq", instance="a"}', values: '1x120'}
      - {series: 'mortarmq_path_obliged_total{instance="a", topic="orders", group="billing"}', values: '0+100x120'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="orders", group="billing"}', values: '0+90x120'}
      - {series: 'mortarmq_topic_messages_dropped_total{instance="a", topic="orders", group="billing", reason="ttl"}', values: '0+5x120'}
      - {series: 'mortarmq_topic_messages_dropped_total{instance="a", topic="orders", group="billing", reason="purge"}', values: '0+3x120'}
      - {series: 'mortarmq_topic_messages_dlq_total{instance="a", topic="orders", group="billing"}', values: '7x120'}
      - {series: 'mortarmq_group_lag{instance="a", topic="orders", group="billing"}', values: '-7+2x120'}
      - {series: 'mortarmq_quorum_state{instance="a", shard="0"}', values: '0x120'}
      - {series: 'mortarmq_replication_lag_bytes{instance="a", peer="1"}', values: '4096x120'}
      - {series: 'mortarmq_replication_catching_up{instance="a", peer="1"}', values: '0x120'}
      - {series: 'mortarmq_replication_silent_seconds{instance="a", peer="1"}', values: '0x120'}
      - {series: 'mortarmq_disk_low{instance="a"}', values: '0x120'}
      - {series: 'mortarmq_disk_free_bytes{instance="a"}', values: '1e11x120'}
      - {series: 'mortarmq_scrub_damaged{instance="a"}', values: '0x120'}
      - {series: 'mortarmq_group_unreadable{instance="a", topic="orders", group="billing"}', values: '0x120'}
      - {series: 'mortarmq_torn_tails_cut_total{instance="a"}', values: '0x120'}
      - {series: 'mortarmq_journal_fsync_seconds_bucket{instance="a", le="0.05"}', values: '0+100x120'}
      - {series: 'mortarmq_journal_fsync_seconds_bucket{instance="a", le="+Inf"}', values: '0+100x120'}
      - {series: 'mortarmq_checkpoint_age_seconds{instance="a"}', values: '60x120'}
      - {series: 'mortarmq_journal_bytes{instance="a"}', values: '3e9x120'}
      - {series: 'mortarmq_connections_refused_total{instance="a"}', values: '4x120'}
      - {series: 'mortarmq_group_oldest_ready_seconds{instance="a", topic="orders", group="billing"}', values: '2x120'}
      - {series: 'mortarmq_group_oldest_leased_seconds{instance="a", topic="orders", group="billing"}', values: '2x120'}
    alert_rule_test:
      - {eval_time: 2h, alertname: MortarMQDown}
      - {eval_time: 2h, alertname: MortarMQBooksDoNotBalance}
      - {eval_time: 2h, alertname: MortarMQNoQuorum}
      - {eval_time: 2h, alertname: MortarMQFollowerLags}
      - {eval_time: 2h, alertname: MortarMQFollowerSilent}
      - {eval_time: 2h, alertname: MortarMQDiskLow}
      - {eval_time: 2h, alertname: MortarMQDiskFillsUp}
      - {eval_time: 2h, alertname: MortarMQDamage}
      - {eval_time: 2h, alertname: MortarMQTornTail}
      - {eval_time: 2h, alertname: MortarMQSlowFsync}
      - {eval_time: 2h, alertname: MortarMQCheckpointOld}
      - {eval_time: 2h, alertname: MortarMQGroupDoesNotMove}
      - {eval_time: 2h, alertname: MortarMQDeadLetters}
      - {eval_time: 2h, alertname: MortarMQConnectionsRefused}
      - {eval_time: 2h, alertname: MortarMQOldestReady}

  - name: a redrive balances, and a lost message does not
    interval: 1m
    input_series:
      - {series: 'mortarmq_topic_messages_produced_total{instance="a", topic="orders"}', values: '310x2'}
      - {series: 'mortarmq_topic_messages_requeued_total{instance="a", topic="orders", group="billing"}', values: '0 12 12'}
      - {series: 'mortarmq_topic_messages_before_start{instance="a", topic="orders", group="billing"}', values: '10x2'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="orders", group="billing"}', values: '283x2'}
      - {series: 'mortarmq_topic_messages_dropped_total{instance="a", topic="orders", group="billing", reason="ttl"}', values: '2x2'}
      - {series: 'mortarmq_topic_messages_dropped_total{instance="a", topic="orders", group="billing", reason="seek"}', values: '3x2'}
      - {series: 'mortarmq_topic_messages_dlq_total{instance="a", topic="orders", group="billing"}', values: '12x2'}
      - {series: 'mortarmq_group_lag{instance="a", topic="orders", group="billing"}', values: '0 12 11'}
    alert_rule_test:
      - {eval_time: 1m, alertname: MortarMQTopicDoesNotBalance}
      - eval_time: 2m
        alertname: MortarMQTopicDoesNotBalance
        exp_alerts:
          - exp_labels: {instance: a, topic: orders, group: billing, severity: page, runbook: RB-2}
            exp_annotations: {summary: "orders/billing differs by 1 from the messages that the topic has stored"}

  - name: a node with old data is harmless until it leads
    interval: 1m
    input_series:
      - {series: 'mortarmq_quorum_state{instance="a", shard="0"}', values: '0 0 stale'}
      - {series: 'mortarmq_leader_epoch{instance="a", shard="0"}', values: '6 7 stale'}
      - {series: 'mortarmq_partition_last_seq{instance="a", topic="orders", partition="0"}', values: '90 100 stale'}
      - {series: 'mortarmq_topic_incarnation{instance="a", topic="orders"}', values: '1 1 stale'}
      - {series: 'mortarmq_quorum_state{instance="b", shard="0"}', values: '_ _ 2 0'}
      - {series: 'mortarmq_leader_epoch{instance="b", shard="0"}', values: '_ _ 3 4'}
      - {series: 'mortarmq_partition_last_seq{instance="b", topic="orders", partition="0"}', values: '_ _ 60 60'}
      - {series: 'mortarmq_topic_incarnation{instance="b", topic="orders"}', values: '_ _ 1 1'}
      - {series: 'mortarmq_topic_shard_info{instance="b", topic="orders", shard="0"}', values: '_ _ 1 1'}
    alert_rule_test:
      - {eval_time: 2m, alertname: MortarMQEpochFell}
      - {eval_time: 2m, alertname: MortarMQSequenceFell}
      - eval_time: 3m
        alertname: MortarMQEpochFell
        exp_alerts:
          - exp_labels: {shard: "0", severity: page, runbook: RB-2}
            exp_annotations: {summary: "the leader epoch fell to 4: the cluster serves older or other data"}
      - eval_time: 3m
        alertname: MortarMQSequenceFell
        exp_alerts:
          - exp_labels: {topic: orders, partition: "0", severity: page, runbook: RB-2}
            exp_annotations: {summary: "a last sequence of orders fell: confirmed messages are gone"}

  - name: a topic is created again
    interval: 1m
    input_series:
      - {series: 'mortarmq_partition_last_seq{instance="a", topic="orders", partition="0"}', values: '100 100 0x70'}
      - {series: 'mortarmq_topic_incarnation{instance="a", topic="orders"}', values: '1 1 2x70'}
    alert_rule_test:
      - {eval_time: 2m, alertname: MortarMQSequenceFell}
      - {eval_time: 61m, alertname: MortarMQSequenceFell}
      - {eval_time: 62m, alertname: MortarMQSequenceFell}

  - name: a sequence falls without metrics per partition
    interval: 1m
    input_series:
      - {series: 'mortarmq_topic_messages_produced_total{instance="a", topic="orders"}', values: '100 99'}
    alert_rule_test:
      - eval_time: 1m
        alertname: MortarMQSequenceFell
        exp_alerts:
          - exp_labels: {topic: orders, severity: page, runbook: RB-2}
            exp_annotations: {summary: "a last sequence of orders fell: confirmed messages are gone"}

  - name: data is held past its retention
    interval: 1m
    input_series:
      - {series: 'mortarmq_retention_held_bytes{topic="orders", group="billing", reason="unsettled"}', values: '2048x40'}
      - {series: 'mortarmq_retention_held_bytes{topic="orders", reason="delayed"}', values: '2048x20 2147483648x20'}
    alert_rule_test:
      - {eval_time: 14m, alertname: MortarMQGroupHoldsRetention}
      - {eval_time: 35m, alertname: MortarMQDelayHoldsRetention}
      - eval_time: 15m
        alertname: MortarMQGroupHoldsRetention
        exp_alerts:
          - exp_labels: {topic: orders, group: billing, reason: unsettled, severity: ticket, runbook: RB-4}
            exp_annotations: {summary: "orders/billing holds 2kiB past its retention; run mortarmq doctor"}
      - eval_time: 36m
        alertname: MortarMQDelayHoldsRetention
        exp_alerts:
          - exp_labels: {topic: orders, reason: delayed, severity: ticket, runbook: RB-4}
            exp_annotations: {summary: "a delayed message holds 2GiB of orders past its retention; run mortarmq doctor"}

  - name: a node is down for a minute
    interval: 1m
    input_series:
      - {series: 'up{job="mortarmq", instance="a"}', values: '1x5 0x20'}
      - {series: 'up{job="other", instance="b"}', values: '0x25'}
    alert_rule_test:
      - {eval_time: 6m, alertname: MortarMQDown}
      - eval_time: 8m
        alertname: MortarMQDown
        exp_alerts:
          - exp_labels: {job: mortarmq, instance: a, severity: page, runbook: RB-3}
            exp_annotations: {summary: "a is down or unreachable"}

  - name: one message is missing from a group's balance
    interval: 1m
    input_series:
      - {series: 'mortarmq_path_obliged_total{instance="a", topic="orders", group="billing"}', values: '100x5'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="orders", group="billing"}', values: '90x5'}
      - {series: 'mortarmq_topic_messages_dropped_total{instance="a", topic="orders", group="billing", reason="ttl"}', values: '2x5'}
      - {series: 'mortarmq_topic_messages_dropped_total{instance="a", topic="orders", group="billing", reason="purge"}', values: '1x5'}
      - {series: 'mortarmq_topic_messages_dlq_total{instance="a", topic="orders", group="billing"}', values: '1x5'}
      - {series: 'mortarmq_group_lag{instance="a", topic="orders", group="billing"}', values: '6x2 5x3'}
      # A second group, which balances.
      - {series: 'mortarmq_path_obliged_total{instance="a", topic="orders", group="stock"}', values: '7x5'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="orders", group="stock"}', values: '0x5'}
      - {series: 'mortarmq_topic_messages_dropped_total{instance="a", topic="orders", group="stock", reason="ttl"}', values: '0x5'}
      - {series: 'mortarmq_topic_messages_dlq_total{instance="a", topic="orders", group="stock"}', values: '0x5'}
      - {series: 'mortarmq_group_lag{instance="a", topic="orders", group="stock"}', values: '7x5'}
    alert_rule_test:
      - {eval_time: 2m, alertname: MortarMQBooksDoNotBalance}
      - eval_time: 5m
        alertname: MortarMQBooksDoNotBalance
        exp_alerts:
          - exp_labels: {instance: a, topic: orders, group: billing, severity: page, runbook: RB-2}
            exp_annotations: {summary: "orders/billing does not balance: enqueued messages differ from delivered + dropped + dlq + lag"}

  - name: a disk that is stalled, filling up, full or corrupt
    interval: 1m
    input_series:
      - {series: 'mortarmq_quorum_state{instance="a", shard="0"}', values: '2x60'}
      - {series: 'mortarmq_disk_low{instance="a"}', values: '0x10 1x50'}
      - {series: 'mortarmq_disk_free_bytes{instance="a"}', values: '1e10-1e7x60'}
      - {series: 'mortarmq_disk_free_bytes{instance="b"}', values: '1e10-1e6x60'}
      - {series: 'mortarmq_scrub_damaged{instance="a"}', values: '0x5 2x55'}
      - {series: 'mortarmq_group_unreadable{instance="b", topic="orders", group="billing"}', values: '1x60'}
      - {series: 'mortarmq_torn_tails_cut_total{instance="a"}', values: '1x60'}
      - {series: 'mortarmq_journal_fsync_seconds_bucket{instance="a", le="0.1"}', values: '0+98x60'}
      - {series: 'mortarmq_journal_fsync_seconds_bucket{instance="a", le="0.2"}', values: '0+100x60'}
      - {series: 'mortarmq_journal_fsync_seconds_bucket{instance="a", le="+Inf"}', values: '0+100x60'}
      - {series: 'mortarmq_checkpoint_age_seconds{instance="a"}', values: '90000+60x120'}
      - {series: 'mortarmq_checkpoint_age_seconds{instance="b"}', values: '90000+60x120'}
      - {series: 'mortarmq_journal_bytes{instance="a"}', values: '3e9x120'}
      - {series: 'mortarmq_journal_bytes{instance="b"}', values: '1e9x120'}
    alert_rule_test:
      - eval_time: 1m
        alertname: MortarMQNoQuorum
        exp_alerts:
          - exp_labels: {instance: a, shard: "0", severity: page, runbook: RB-1}
            exp_annotations: {summary: "a has no quorum or is stalled, and rejects writes"}
      - {eval_time: 10m, alertname: MortarMQDiskLow}
      - eval_time: 11m
        alertname: MortarMQDiskLow
        exp_alerts:
          - exp_labels: {instance: a, severity: page, runbook: RB-4}
            exp_annotations: {summary: "a is rejecting publishes: its disk is nearly full"}
      - eval_time: 45m
        alertname: MortarMQDiskFillsUp
        exp_alerts:
          - exp_labels: {instance: a, severity: ticket, runbook: RB-4}
            exp_annotations: {summary: "a will run out of disk space within a day at the current rate"}
      - eval_time: 10m
        alertname: MortarMQDamage
        exp_alerts:
          - exp_labels: {instance: a, severity: page, runbook: RB-2}
            exp_annotations: {summary: "a has corrupt data on disk"}
          - exp_labels: {instance: b, topic: orders, group: billing, severity: page, runbook: RB-2}
            exp_annotations: {summary: "b has corrupt data on disk"}
      - eval_time: 1m
        alertname: MortarMQTornTail
        exp_alerts:
          - exp_labels: {instance: a, severity: ticket, runbook: RB-3}
            exp_annotations: {summary: "a truncated a torn, unacknowledged batch at its last start"}
      - eval_time: 30m
        alertname: MortarMQSlowFsync
        exp_alerts:
          - exp_labels: {instance: a, severity: ticket}
            exp_annotations: {summary: "a has a p99 fsync latency above 100 ms, which delays every publish and ack"}
      - {eval_time: 30m, alertname: MortarMQCheckpointOld}
      - eval_time: 90m
        alertname: MortarMQCheckpointOld
        exp_alerts:
          - exp_labels: {instance: a, severity: ticket, runbook: RB-4}
            exp_annotations: {summary: "a has not written a checkpoint for a day, and its journal exceeds 2 GB"}

  - name: a stalled group, a dead letter, old ready messages and rejected clients
    interval: 1m
    input_series:
      - {series: 'mortarmq_group_lag{instance="a", topic="orders", group="billing"}', values: '5x60'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="orders", group="billing"}', values: '40x60'}
      - {series: 'mortarmq_group_scheduled{instance="a", topic="orders", group="billing"}', values: '1x60'}
      - {series: 'mortarmq_group_scheduled{instance="a", topic="orders", group="stock"}', values: '0x60'}
      - {series: 'mortarmq_group_lag{instance="a", topic="orders", group="stock"}', values: '5x60'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="orders", group="stock"}', values: '0+1x60'}
      - {series: 'mortarmq_topic_messages_dlq_total{instance="a", topic="orders", group="billing"}', values: '0x20 1x40'}
      - {series: 'mortarmq_connections_refused_total{instance="a"}', values: '0x20 3x40'}
      - {series: 'mortarmq_group_oldest_ready_seconds{instance="a", topic="orders", group="billing"}', values: '0+60x60'}
      - {series: 'mortarmq_group_oldest_ready_seconds{instance="a", topic="orders", group="stock"}', values: '20x60'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MortarMQGroupDoesNotMove}
      - eval_time: 40m
        alertname: MortarMQGroupDoesNotMove
        exp_alerts:
          - exp_labels: {instance: a, topic: orders, group: billing, severity: ticket}
            exp_annotations: {summary: "orders/billing has unsettled messages but is not acking any; run mortarmq groups describe orders/billing"}
      - {eval_time: 20m, alertname: MortarMQDeadLetters}
      - eval_time: 25m
        alertname: MortarMQDeadLetters
        exp_alerts:
          - exp_labels: {topic: orders, group: billing, severity: ticket}
            exp_annotations: {summary: "orders/billing has new dead letters; run mortarmq dlq list orders"}
      - {eval_time: 45m, alertname: MortarMQDeadLetters}
      - eval_time: 25m
        alertname: MortarMQConnectionsRefused
        exp_alerts:
          - exp_labels: {instance: a, severity: ticket}
            exp_annotations: {summary: "a is rejecting clients at its connection limit; run mortarmq doctor"}
      - {eval_time: 16m, alertname: MortarMQOldestReady}
      - eval_time: 40m
        alertname: MortarMQOldestReady
        exp_alerts:
          - exp_labels: {instance: a, topic: orders, group: billing, severity: ticket}
            exp_annotations: {summary: "orders/billing: the oldest ready message has waited for 40m 0s"}

  - name: followers that lag, are catching up, or are down
    interval: 1m
    input_series:
      - {series: 'mortarmq_replication_lag_bytes{instance="a", peer="1"}', values: '4096x10 7e7x20'}
      - {series: 'mortarmq_replication_catching_up{instance="a", peer="1"}', values: '0x30'}
      - {series: 'mortarmq_replication_catching_up{instance="a", peer="2"}', values: '0x10 1x20'}
      - {series: 'mortarmq_replication_silent_seconds{instance="a", peer="1"}', values: '0x30'}
      - {series: 'mortarmq_replication_silent_seconds{instance="a", peer="2"}', values: '0x10 60+60x20'}
    alert_rule_test:
      - {eval_time: 12m, alertname: MortarMQFollowerLags}
      - eval_time: 25m
        alertname: MortarMQFollowerLags
        exp_alerts:
          - exp_labels: {instance: a, peer: "1", severity: ticket, runbook: RB-1}
            exp_annotations: {summary: "node 1 is far behind the leader a; run mortarmq broker status"}
          - exp_labels: {instance: a, peer: "2", severity: ticket, runbook: RB-1}
            exp_annotations: {summary: "node 2 is far behind the leader a; run mortarmq broker status"}
      - {eval_time: 10m, alertname: MortarMQFollowerSilent}
      - eval_time: 25m
        alertname: MortarMQFollowerSilent
        exp_alerts:
          - exp_labels: {instance: a, peer: "2", severity: page, runbook: RB-1}
            exp_annotations: {summary: "the leader a gets no response from node 2; writes stop if the cluster loses its majority"}

  - name: links that are stalled or slow, but not those that are busy or wait for their delay
    interval: 1m
    input_series:
      - {series: 'mortarmq_link_due{instance="a", parent="orders", child="stalled"}', values: '0x10 3x20'}
      - {series: 'mortarmq_link_lag{instance="a", parent="orders", child="stalled"}', values: '0x10 3x20'}
      - {series: 'mortarmq_link_copied_total{instance="a", parent="orders", child="stalled"}', values: '50x30'}
      - {series: 'mortarmq_link_due{instance="a", parent="orders", child="slow"}', values: '0x10 700+500x19'}
      - {series: 'mortarmq_link_lag{instance="a", parent="orders", child="slow"}', values: '0x10 700+500x19'}
      - {series: 'mortarmq_link_copied_total{instance="a", parent="orders", child="slow"}', values: '0+600x30'}
      - {series: 'mortarmq_link_due{instance="a", parent="orders", child="busy"}', values: '40x30'}
      - {series: 'mortarmq_link_lag{instance="a", parent="orders", child="busy"}', values: '9000x30'}
      - {series: 'mortarmq_link_copied_total{instance="a", parent="orders", child="busy"}', values: '0+60000x30'}
      - {series: 'mortarmq_link_due{instance="a", parent="orders", child="waiting"}', values: '0x30'}
      - {series: 'mortarmq_link_lag{instance="a", parent="orders", child="waiting"}', values: '0+1000x30'}
      - {series: 'mortarmq_link_copied_total{instance="a", parent="orders", child="waiting"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 15m, alertname: MortarMQLinkLags}
      - eval_time: 17m
        alertname: MortarMQLinkLags
        exp_alerts:
          - exp_labels: {instance: a, parent: orders, child: stalled, severity: ticket, runbook: RB-6}
            exp_annotations: {summary: "the link from orders to stalled is stalled or more than a minute behind"}
          - exp_labels: {instance: a, parent: orders, child: slow, severity: ticket, runbook: RB-6}
            exp_annotations: {summary: "the link from orders to slow is stalled or more than a minute behind"}

  - name: a certificate nears its end, and its first replacement is unusable
    interval: 1m
    input_series:
      - {series: 'mortarmq_tls_certificate_expiry_timestamp_seconds{instance="a", certificate="tls_cert"}', values: '1210200x40 9e6x20'}
      - {series: 'mortarmq_tls_reload_failed{instance="a", certificate="tls_cert"}', values: '0x20 1x19 0x20'}
    alert_rule_test:
      - {eval_time: 9m, alertname: MortarMQCertificateExpires}
      - eval_time: 11m
        alertname: MortarMQCertificateExpires
        exp_alerts:
          - exp_labels: {instance: a, certificate: tls_cert, severity: ticket}
            exp_annotations: {summary: "a: tls_cert has expired or expires within 14 days"}
      - {eval_time: 25m, alertname: MortarMQCertificateReloadFails}
      - eval_time: 35m
        alertname: MortarMQCertificateReloadFails
        exp_alerts:
          - exp_labels: {instance: a, certificate: tls_cert, severity: ticket}
            exp_annotations: {summary: "a cannot reload tls_cert; see its log before you restart it"}
      - {eval_time: 45m, alertname: MortarMQCertificateExpires}

  - name: delayed messages, dead letters and paused groups are meant to wait
    interval: 1m
    input_series:
      - {series: 'mortarmq_group_lag{instance="a", topic="orders", group="delayed"}', values: '5x60'}
      - {series: 'mortarmq_group_scheduled{instance="a", topic="orders", group="delayed"}', values: '5x60'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="orders", group="delayed"}', values: '0x60'}
      - {series: 'mortarmq_group_oldest_ready_seconds{instance="a", topic="orders", group="delayed"}', values: '0x60'}
      - {series: 'mortarmq_group_lag{instance="a", topic="$dlq.orders", group="default"}', values: '5x60'}
      - {series: 'mortarmq_group_scheduled{instance="a", topic="$dlq.orders", group="default"}', values: '0x60'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="$dlq.orders", group="default"}', values: '0x60'}
      - {series: 'mortarmq_group_oldest_ready_seconds{instance="a", topic="$dlq.orders", group="default"}', values: '0+60x60'}
      - {series: 'mortarmq_group_lag{instance="a", topic="orders", group="paused"}', values: '5x60'}
      - {series: 'mortarmq_group_scheduled{instance="a", topic="orders", group="paused"}', values: '0x60'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="orders", group="paused"}', values: '0x60'}
      - {series: 'mortarmq_group_oldest_ready_seconds{instance="a", topic="orders", group="paused"}', values: '0+60x60'}
      - {series: 'mortarmq_group_paused{instance="a", topic="orders", group="paused"}', values: '1x60 stale'}
      - {series: 'mortarmq_group_paused{instance="b", topic="orders", group="paused"}', values: '_x61 1x400'}
    alert_rule_test:
      - {eval_time: 1h, alertname: MortarMQGroupDoesNotMove}
      - {eval_time: 1h, alertname: MortarMQOldestReady}
      - {eval_time: 5h, alertname: MortarMQGroupStaysPaused}
      - eval_time: 6h5m
        alertname: MortarMQGroupStaysPaused
        exp_alerts:
          - exp_labels: {topic: orders, group: paused, severity: ticket}
            exp_annotations: {summary: "orders/paused has been paused for six hours; run mortarmq groups resume orders/paused"}

  - name: dead letters across a failover
    interval: 1m
    input_series:
      - {series: 'mortarmq_topic_messages_dlq_total{instance="a", topic="orders", group="billing"}', values: '0x20 stale'}
      - {series: 'mortarmq_topic_messages_dlq_total{instance="b", topic="orders", group="billing"}', values: '_x21 50x20'}
      - {series: 'mortarmq_topic_messages_dlq_total{instance="a", topic="orders", group="stock"}', values: '7x20 stale'}
      - {series: 'mortarmq_topic_messages_dlq_total{instance="b", topic="orders", group="stock"}', values: '_x21 7x20'}
    alert_rule_test:
      - eval_time: 25m
        alertname: MortarMQDeadLetters
        exp_alerts:
          - exp_labels: {topic: orders, group: billing, severity: ticket}
            exp_annotations: {summary: "orders/billing has new dead letters; run mortarmq dlq list orders"}

  - name: all targets leave service discovery
    interval: 1m
    input_series:
      - {series: 'up{job="mortarmq", instance="a"}', values: '1x5 stale'}
    alert_rule_test:
      - eval_time: 10m
        alertname: MortarMQDown
        exp_alerts:
          - exp_labels: {job: mortarmq, severity: page, runbook: RB-3}
            exp_annotations: {summary: "every node is down or unreachable"}

  - name: a schedule cannot publish
    interval: 1m
    input_series:
      - {series: 'mortarmq_schedule_blocked{instance="a", topic="reports", schedule="daily"}', values: '0x10 1x10'}
    alert_rule_test:
      - {eval_time: 12m, alertname: MortarMQScheduleBlocked}
      - eval_time: 20m
        alertname: MortarMQScheduleBlocked
        exp_alerts:
          - exp_labels: {instance: a, topic: reports, schedule: daily, severity: ticket}
            exp_annotations: {summary: "a schedule cannot publish; run mortarmq schedules list reports"}

  - name: one node loses sight of a shard's leader, and then all do
    interval: 1m
    input_series:
      - {series: 'mortarmq_shard_has_leader{instance="a", shard="1"}', values: '0x20'}
      - {series: 'mortarmq_shard_has_leader{instance="b", shard="1"}', values: '1x10 0x10'}
    alert_rule_test:
      - {eval_time: 9m, alertname: MortarMQShardHasNoLeader}
      - eval_time: 13m
        alertname: MortarMQShardHasNoLeader
        exp_alerts:
          - exp_labels: {shard: "1", severity: page, runbook: RB-9}
            exp_annotations: {summary: "shard 1 has no leader, so its topics are stopped"}

  - name: a shard lacks a replica across a failover, until it is rebuilt
    interval: 1m
    input_series:
      - {series: 'mortarmq_shard_missing_replicas{instance="a", shard="1"}', values: '0x4 1x2 stale'}
      - {series: 'mortarmq_shard_missing_replicas{instance="b", shard="1"}', values: '_x8 1x4 0x5'}
    alert_rule_test:
      - {eval_time: 8m, alertname: MortarMQShardLacksReplicas}
      - eval_time: 11m
        alertname: MortarMQShardLacksReplicas
        exp_alerts:
          - exp_labels: {shard: "1", severity: ticket, runbook: RB-9}
            exp_annotations: {summary: "shard 1 lacks 1 of its replicas"}
      - {eval_time: 15m, alertname: MortarMQShardLacksReplicas}

  - name: a move copies, stalls across a failover, and ends
    interval: 1m
    input_series:
      - {series: 'mortarmq_move_copied_bytes{instance="a", move="7", shard="0"}', values: '0+10x20 200x4 stale'}
      - {series: 'mortarmq_move_copied_bytes{instance="b", move="7", shard="0"}', values: '_x26 200x5 stale'}
    alert_rule_test:
      - {eval_time: 19m, alertname: MortarMQMoveStuck}
      - eval_time: 30m
        alertname: MortarMQMoveStuck
        exp_alerts:
          - exp_labels: {move: "7", shard: "0", severity: ticket, runbook: RB-9}
            exp_annotations: {summary: "move 7 out of shard 0 makes no progress"}
      - {eval_time: 33m, alertname: MortarMQMoveStuck}

  - name: retry queues in use raise no alert, unlike queues whose workers or targets are gone
    interval: 1m
    input_series:
      # One message waits for a TTL of an hour.
      - {series: 'mortarmq_topic_forward_after_seconds{instance="a", topic="hourly"}', values: '3600x120'}
      - {series: 'mortarmq_group_lag{instance="a", topic="hourly", group="default"}', values: '1x120'}
      - {series: 'mortarmq_group_scheduled{instance="a", topic="hourly", group="default"}', values: '0x120'}
      - {series: 'mortarmq_group_consumers{instance="a", topic="hourly", group="default"}', values: '0x120'}
      - {series: 'mortarmq_group_oldest_ready_seconds{instance="a", topic="hourly", group="default"}', values: '0+60x120'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="hourly", group="default"}', values: '0x120'}
      # The messages have their own TTLs. After an hour, their target is deleted.
      - {series: 'mortarmq_group_lag{instance="a", topic="busy", group="default"}', values: '5x120'}
      - {series: 'mortarmq_group_scheduled{instance="a", topic="busy", group="default"}', values: '0x120'}
      - {series: 'mortarmq_group_consumers{instance="a", topic="busy", group="default"}', values: '0x120'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="busy", group="default"}', values: '0x120'}
      - {series: 'mortarmq_topic_messages_dlq_total{instance="a", topic="busy", group="default"}', values: '7+10x120'}
      - {series: 'mortarmq_topic_dead_letters_unforwarded{instance="a", topic="busy"}', values: '7x60 17+10x60'}
      # This queue has the settings of a retry queue, but it had workers.
      - {series: 'mortarmq_topic_forward_after_seconds{instance="a", topic="work"}', values: '86400x120'}
      - {series: 'mortarmq_group_lag{instance="a", topic="work", group="default"}', values: '1x120'}
      - {series: 'mortarmq_group_scheduled{instance="a", topic="work", group="default"}', values: '0x120'}
      - {series: 'mortarmq_group_consumers{instance="a", topic="work", group="default"}', values: '0x120'}
      - {series: 'mortarmq_topic_messages_delivered_total{instance="a", topic="work", group="default"}', values: '9x120'}
    alert_rule_test:
      - eval_time: 1h
        alertname: MortarMQGroupDoesNotMove
        exp_alerts:
          - exp_labels: {instance: a, topic: work, group: default, severity: ticket}
            exp_annotations: {summary: "work/default has unsettled messages but is not acking any; run mortarmq groups describe work/default"}
      - {eval_time: 1h, alertname: MortarMQOldestReady}
      - {eval_time: 1h, alertname: MortarMQDeadLetters}
      - eval_time: 70m
        alertname: MortarMQOldestReady
        exp_alerts:
          - exp_labels: {instance: a, topic: hourly, group: default, severity: ticket}
            exp_annotations: {summary: "hourly/default: the oldest ready message has waited for 1h 10m 0s"}
      - eval_time: 62m
        alertname: MortarMQDeadLetters
        exp_alerts:
          - exp_labels: {topic: busy, group: default, severity: ticket}
            exp_annotations: {summary: "busy/default has new dead letters; run mortarmq dlq list busy"}

  - name: a stopped shard hides only its own topics
    interval: 1m
    input_series:
      - {series: 'mortarmq_quorum_state{instance="a", shard="0"}', values: '0 0'}
      - {series: 'mortarmq_leader_epoch{instance="a", shard="0"}', values: '7 4'}
      - {series: 'mortarmq_topic_shard_info{instance="a", topic="healthy", shard="0"}', values: '1 1'}
      - {series: 'mortarmq_topic_incarnation{instance="a", topic="healthy"}', values: '1 1'}
      - {series: 'mortarmq_partition_last_seq{instance="a", topic="healthy", partition="0"}', values: '100 60'}
      - {series: 'mortarmq_quorum_state{instance="a", shard="1"}', values: '0 2'}
      - {series: 'mortarmq_leader_epoch{instance="a", shard="1"}', values: '7 4'}
      - {series: 'mortarmq_topic_shard_info{instance="a", topic="stopped", shard="1"}', values: '1 1'}
      - {series: 'mortarmq_topic_incarnation{instance="a", topic="stopped"}', values: '2 2'}
      - {series: 'mortarmq_partition_last_seq{instance="a", topic="stopped", partition="0"}', values: '100 60'}
    alert_rule_test:
      - eval_time: 1m
        alertname: MortarMQSequenceFell
        exp_alerts:
          - exp_labels: {topic: healthy, partition: "0", severity: page, runbook: RB-2}
            exp_annotations: {summary: "a last sequence of healthy fell: confirmed messages are gone"}
      - eval_time: 1m
        alertname: MortarMQEpochFell
        exp_alerts:
          - exp_labels: {shard: "0", severity: page, runbook: RB-2}
            exp_annotations: {summary: "the leader epoch fell to 4: the cluster serves older or other data"}

  - name: an exchange loses messages, and a stale node's lower counters do not count
    interval: 1m
    input_series:
      - {series: 'mortarmq_exchange_unroutable_total{instance="a", exchange="events"}', values: '5x4 stale _x4 5x10 6x20'}
      - {series: 'mortarmq_exchange_rejected_total{instance="a", exchange="events"}', values: '5x4 stale _x4 5x10 6x20'}
      - {series: 'mortarmq_exchange_unroutable_total{instance="b", exchange="events"}', values: '_x5 3x4 stale'}
      - {series: 'mortarmq_exchange_rejected_total{instance="b", exchange="events"}', values: '_x5 3x4 stale'}
      - {series: 'mortarmq_exchange_shard_info{instance="b", exchange="events", shard="0"}', values: '_x5 1x4 stale'}
      - {series: 'mortarmq_quorum_state{instance="b", shard="0"}', values: '_x5 2x4 stale'}
      - {series: 'mortarmq_default_exchange_unroutable_total{instance="a", shard="0"}', values: '0x40 1x10'}
    alert_rule_test:
      - {eval_time: 12m, alertname: MortarMQUnroutableMessages}
      - {eval_time: 12m, alertname: MortarMQRejectedMessages}
      - eval_time: 25m
        alertname: MortarMQUnroutableMessages
        exp_alerts:
          - exp_labels: {exchange: events, severity: ticket}
            exp_annotations: {summary: "messages to the exchange events reach no topic; check their routing keys and the bindings"}
      - eval_time: 25m
        alertname: MortarMQRejectedMessages
        exp_alerts:
          - exp_labels: {exchange: events, severity: ticket}
            exp_annotations: {summary: "a topic refuses messages from the exchange events; look for a full queue"}
      - {eval_time: 35m, alertname: MortarMQUnroutableMessages}
      - eval_time: 45m
        alertname: MortarMQUnroutableMessages
        exp_alerts:
          - exp_labels: {exchange: (default), shard: "0", severity: ticket}
            exp_annotations: {summary: "messages to the exchange (default) reach no topic; check their routing keys and the bindings"}
  - name: a full queue beside a healthy one raises an alert
    interval: 1m
    input_series:
      - {series: 'mortarmq_exchange_rejected_total{instance="a", exchange="events"}', values: '0x20'}
      - {series: 'mortarmq_exchange_refused_copies_total{instance="a", exchange="events"}', values: '0x10 1+1x10'}
    alert_rule_test:
      - {eval_time: 9m, alertname: MortarMQRejectedMessages}
      - eval_time: 15m
        alertname: MortarMQRejectedMessages
        exp_alerts:
          - exp_labels: {exchange: events, severity: ticket}
            exp_annotations: {summary: "a topic refuses messages from the exchange events; look for a full queue"}
  - name: a failing task raises an alert through a change of leader, and a short outage raises none
    interval: 30s
    input_series:
      - {series: 'mortarmq_task_failing{instance="a", topic="mail"}', values: '0 0 1 1 1 stale'}
      - {series: 'mortarmq_task_failing{instance="b", topic="mail"}', values: '_x5 1x6 0x10'}
      - {series: 'mortarmq_task_failing{instance="b", topic="sms"}', values: '0x4 1 1 0x15'}
    alert_rule_test:
      - {eval_time: 3m, alertname: MortarMQTaskFailing}
      - eval_time: 5m
        alertname: MortarMQTaskFailing
        exp_alerts:
          - exp_labels: {topic: mail, severity: ticket, runbook: RB-10}
            exp_annotations: {summary: "most recent jobs of the task mail fail; run mortarmq tasks mail"}
      - {eval_time: 9m, alertname: MortarMQTaskFailing}
