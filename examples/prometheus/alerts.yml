# Alert rules for one Loggos cluster. Add this file to `rule_files` in prometheus.yml, and scrape /metrics on the console port of
# every node under the job name "loggos". The thresholds are starting points: adjust them to your workload.
# The metrics are described in docs/reference/metrics.md.

groups:
  - name: loggos-cluster
    rules:
      - alert: LoggosNodeDown
        expr: up{job="loggos"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot reach {{ $labels.instance }}."
          description: "Run `loggos status`, and start the node again before a second one fails."

      - alert: LoggosNoLeader
        expr: loggos_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows no leader."
          description: "A majority of the voters must be running and able to reach each other."

      - alert: LoggosFrequentLeaderChanges
        expr: increase(loggos_leader_changes_total[15m]) > 6
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has seen repeated leader changes."
          description: "Check the network between the nodes, their CPU load and their disks."

      - alert: LoggosWritesRefused
        expr: loggos_writes_refused == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} rejects writes."
          description: "The disks are full, or the nodes' states have diverged. `loggos status` shows the reason."

      - alert: LoggosDiskSpaceLow
        # On a volume below 6 GiB, topics and files stop taking data when a sixth is left, so the threshold must be higher.
        expr: loggos_disk_free_bytes / loggos_disk_size_bytes < 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Less than 20% of the data volume of {{ $labels.instance }} is free."
          description: "Delete files, shorten the retention of topics, or enlarge the volume."

      - alert: LoggosSlowDisk
        expr: histogram_quantile(0.99, rate(loggos_fdatasync_seconds_bucket[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The 99th percentile of journal syncs on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          description: "Every write waits for the disks of a majority. Check what else uses this disk."

      - alert: LoggosProcessStalls
        expr: increase(loggos_loop_stalls_total[15m]) > 3
        labels:
          severity: warning
        annotations:
          summary: "The control process of {{ $labels.instance }} stalls repeatedly."
          description: "The host is overloaded or is swapping."

      - alert: LoggosDataProcessDown
        expr: loggos_data_process_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not serve streams or files."
          description: "Its data process has exited or hangs. See /health/streams, /health/files and the node's log."

      - alert: LoggosFailedSignIns
        expr: increase(loggos_failed_sign_ins_total[10m]) > 20 or increase(loggos_data_failed_sign_ins_total[10m]) > 20
        labels:
          severity: warning
        annotations:
          summary: "Clients of {{ $labels.instance }} keep signing in with a wrong secret."
          description: "The `audit sign-in failed` lines in the node's logs name their addresses."

      - alert: LoggosDataProcessRestarts
        # A process that serves briefly between its crashes never triggers LoggosDataProcessDown.
        expr: increase(loggos_data_process_starts_total[15m]) > 3
        labels:
          severity: warning
        annotations:
          summary: "The data process of {{ $labels.instance }} restarts repeatedly."
          description: "`loggos status` and the node's log show why it exits."

  - name: loggos-streams
    rules:
      - alert: LoggosOfflinePartitions
        expr: max by (job) (loggos_streams_offline_partitions) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions have no leader."
          description: "They cannot be read or written. `loggos topic why TOPIC/PARTITION` shows which replica is needed."

      - alert: LoggosUnderMinIsrPartitions
        expr: sum by (job) (loggos_streams_under_min_isr_partitions) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions reject writes with acks=all."
          description: "They have fewer in-sync replicas than min.insync.replicas. Bring the missing brokers back."

      - alert: LoggosUnderReplicatedPartitions
        expr: sum by (job) (loggos_streams_under_replicated_partitions) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions are under-replicated."
          description: "`loggos topic why TOPIC/PARTITION` shows what each replica is waiting for."

      - alert: LoggosIsrFlapping
        expr: rate(loggos_streams_isr_shrinks_total[5m]) > 0 and rate(loggos_streams_isr_expands_total[5m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Replicas keep leaving and rejoining the in-sync replicas of partitions led by {{ $labels.instance }}."
          description: "A follower cannot keep up. Check its disk, network and CPU load."

      - alert: LoggosConsumerLag
        expr: sum by (job, group, topic) (loggos_streams_consumer_lag_records) > 10000
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value }} records behind in {{ $labels.topic }}."
          description: "Its consumers have stopped or are too slow. `loggos group show GROUP` lists them."

      - alert: LoggosSlowProduce
        expr: histogram_quantile(0.99, rate(loggos_streams_request_duration_seconds_bucket{api="Produce"}[5m])) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The 99th percentile of Produce requests on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          description: "Check the disks and the CPU load of this broker and of its followers."

      - alert: LoggosLongTransaction
        # The brokers abort a transaction after at most 15 minutes, so the threshold must be lower.
        expr: max by (job) (loggos_streams_oldest_transaction_age_seconds) > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A transaction has been open for {{ $value | humanizeDuration }}."
          description: "Consumers with read_committed cannot read past it. Check its producer, and look for offline partitions."

      - alert: LoggosBrokerDiskFull
        expr: loggos_streams_disk_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} rejects records because its disk is full or hangs."
          description: "Check the disk. Shorten the retention of the largest topics, or enlarge the volume."

  - name: loggos-files
    rules:
      - alert: LoggosMissingBlocks
        expr: max by (job) (loggos_files_missing_blocks) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} blocks have no intact replica on a live node."
          description: "`loggos fs fsck` lists the affected files. Bring back the nodes that are down."

      - alert: LoggosUnderReplicatedBlocks
        expr: max by (job) (loggos_files_under_replicated_blocks) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} blocks are under-replicated."
          description: "Repair is automatic, but needs as many live nodes with free space as the replication factor."

      - alert: LoggosBlockStoreFull
        # A full node resumes only with an eighth of its reserve free again, which is at most 2.5% of its capacity.
        expr: loggos_files_free_bytes / loggos_files_capacity_bytes < 0.03
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has little or no space left for blocks."
          description: "Uploads fail when too few nodes have space. Delete files, or enlarge the volume."

      - alert: LoggosCorruptBlocks
        expr: max by (job) (loggos_files_corrupt_blocks) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} blocks have a corrupt replica that has not been replaced."
          description: "Run `loggos fs fsck`, and check the disks."

      - alert: LoggosCorruptReplicasFound
        expr: increase(loggos_files_corrupt_replicas_found_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found corrupt or lost replicas."
          description: "A disk may be failing. The nodes' logs name the replicas."
