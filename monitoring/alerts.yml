# Prometheus alert rules for Fencepost. The thresholds assume the default poll and pass intervals.
groups:
  - name: fencepost
    rules:
      - alert: FencepostLateTransaction
        expr: kafka_server_replicamanager_partitionswithlatetransactionscount > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            A transaction has been open for longer than any timeout allows. Open Stuck consumers
            in the console.
      - alert: FencepostHangingTransaction
        expr: fencepost_transactions_hanging > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            No coordinator will end a transaction that is open on a partition. Open Stuck
            consumers in the console.
      - alert: FencepostLsoPinned
        expr: >-
          fencepost_partition_lso_pinned_seconds > 300 and
          delta(kafka_topic_partition_current_offset[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            A transaction has blocked read_committed consumers for five minutes while records keep
            arriving.
      - alert: FencepostMarkerBacklog
        expr: fencepost_marker_queue_oldest_age_seconds > 30
        labels: {severity: warning}
        annotations:
          summary: >-
            Another broker has not confirmed queued markers. See the console's Cluster page.
      - alert: FencepostPreparedStuck
        expr: fencepost_transaction_oldest_prepared_seconds > 30
        labels: {severity: critical}
        annotations:
          summary: >-
            A decided transaction is incomplete after three reconcile passes. Open Stuck consumers
            in the console.
      - alert: FencepostFenceLag
        expr: fencepost_watcher_poll_age_seconds{kind="fences"} > 10
        labels: {severity: warning}
        annotations:
          summary: The broker cannot read the fences that other brokers publish. Check the volume.
      - alert: FencepostWatcherStalled
        expr: fencepost_watcher_poll_age_seconds{kind!="fences"} > 6
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The broker has missed three polls of the marker queue. Check the volume.
      - alert: FencepostAbortRateHigh
        expr: >-
          sum without (from, to) (rate(fencepost_transaction_transitions_total{to="PrepareAbort",
          cause!="client"}[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            More than three transactions a minute are aborted against the will of their producers.
      - alert: FencepostOutOfOrderBurst
        expr: rate(fencepost_produce_classified_total{result="out_of_order"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Producers keep sending batches out of sequence.
      - alert: FencepostStateFsyncSlow
        expr: histogram_quantile(0.99, rate(fencepost_state_file_write_seconds_bucket[5m])) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Writing transaction state takes more than 250 ms at the 99th percentile. Check the
            volume.
      - alert: FencepostSlowProduce
        expr: >-
          histogram_quantile(0.99, rate(fencepost_request_seconds_bucket{api="Produce"}[5m])) >
          0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The 99th percentile of Produce latency is above 500 ms. Check the disk.
      - alert: FencepostDiskFull
        expr: fencepost_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: The volume is full and writes are being rejected.
      # Not `up`, which disappears with a pod. Each cluster needs its own job or namespace.
      - alert: FencepostBrokerDown
        expr: >-
          max by (namespace, job, id) (max_over_time(kafka_broker_info[1d]) and
          ignoring (address, id) max_over_time(fencepost_partitions[1d]))
          unless on (namespace, job, id) kafka_broker_info
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            A broker is down or cannot be scraped. If you removed it, silence this alert for a day.
      - alert: FencepostStoreUnreachable
        expr: fencepost_store_access_impaired > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A broker fails to use PostgreSQL or S3. Its /readyz has the cause.
      - alert: FencepostArchiveBacklog
        expr: fencepost_archive_lag_seconds > 900
        labels: {severity: warning}
        annotations:
          summary: Records do not move to the archive. See the console's Cluster page.
      - alert: FencepostRecordsDamaged
        expr: fencepost_check_failing{check="damage"} > 0
        labels: {severity: critical}
        annotations:
          summary: Records are lost or corrupt. /readyz?verbose has their offsets, and the remedy.
      - alert: FencepostCheckFailing
        expr: fencepost_check_failing{check!="damage"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A readiness check fails or is degraded. /readyz?verbose has the reason.
      - alert: FencepostMoveBlocked
        expr: avg_over_time(fencepost_partition_moves_blocked[5m]) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A partition fails to move. See the console's Cluster page.
      - alert: FencepostOwnerlessSlot
        expr: fencepost_ownerless_slots > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Slots or shards have no working owner. See the console's Cluster page.
      - alert: FencepostPartitionsOffline
        expr: fencepost_partitions_offline > 0 or fencepost_shards_offline > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Partitions are offline. /readyz?verbose shows the reason.
      - alert: FencepostCorruptFiles
        expr: fencepost_damaged_files > 0
        labels: {severity: critical}
        annotations:
          summary: Corrupt files were found. Check /readyz?verbose and the broker log.
      - alert: FencepostOffsetWritesFailing
        expr: increase(fencepost_offset_writes_failed_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Consumer group state could not be written.
      - alert: FencepostFaultsActive
        expr: fencepost_faults_active > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Injected faults are active.
