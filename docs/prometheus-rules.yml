# Alerts for Prometheus: copy this file to the Prometheus server and name it in `rule_files`.
# The jobs are those of docs/run/monitoring.md. `promtool check rules prometheus-rules.yml` checks your own changes.
groups:
  - name: eccluster-configuration
    rules:
      - alert: EcclusterFinding
        expr: max by (job, code, level, node) (ecconfigd_findings{silenced="false"}) > 0
        for: 1m
        labels: { severity: '{{ if eq $labels.level "bad" }}critical{{ else }}warning{{ end }}' }
        annotations:
          summary: "{{ $labels.code }} {{ $labels.node }}"
          description: "`eccfg doctor` has the facts and the remedy."
      - alert: EcconfigdDown
        expr: up{job="ecconfigd"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "ecconfigd does not answer on {{ $labels.instance }}"
          description: "The cluster accepts changes while a majority of the servers that vote answers."
      - alert: EcconfigdNotReady
        expr: ecconfigd_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the server {{ $labels.instance }} is not ready"
          description: "It has not applied the log, or has no contact to the leader. /readyz has the reason."
      - alert: EcconfigdReadOnly
        expr: ecconfigd_read_only == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the disk of {{ $labels.instance }} is full"
          description: "The server is read-only until there is free space."
      - alert: EcconfigdOutOfService
        expr: ecconfigd_out == 1
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "the server {{ $labels.instance }} is out of service"
          description: "It found damage or a difference to the others, and has not repaired itself. `eccfg doctor` has the reason."
      - alert: EcconfigdReplicasDiffer
        expr: ecconfigd_replicas_disputed == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the servers' states differ, and none has a majority"
          description: "See `eccfg doctor --deep`, and keep the data directories."
      - alert: EcconfigdBackupFailed
        expr: ecconfigd_backup_failed == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "the scheduled backup of the cluster fails"
          description: "`eccfg doctor` has the reason. It is tried again by itself."
      - alert: EcconfigdRolloutStopped
        expr: ecconfigd_rollouts_stopped > 0
        labels: { severity: critical }
        annotations:
          summary: "a rollout has stopped, and services are pinned to an earlier revision"
          description: "`eccfg rollout` has the reason. Commit a fix, revert the commit, or run `eccfg rollout retry`."
      - alert: EcconfigdSlowDisk
        expr: ecconfigd_log_sync_p99_seconds > 0.25
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} is slow"
          description: "A sync of the log takes {{ $value | humanizeDuration }}; every commit waits for it."
      - alert: EccfgAgentDown
        expr: up{job="eccfg-agent"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the agent does not answer on {{ $labels.instance }}"
          description: "The node keeps its configuration, and gets no changes."
      - alert: EccfgAgentDisconnected
        expr: eccfg_agent_connected == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the agent on {{ $labels.instance }} reaches no server"
          description: "The node keeps its configuration, and gets no changes."
      - alert: EccfgNodeNotAtTarget
        expr: eccfg_agent_healthy == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not run its configuration"
          description: "It refused or could not apply it: `eccfg status --node NAME` has the reason."

  - name: eccluster-addresses
    rules:
      - alert: DuravipDown
        expr: up{job="duravip"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "duravip does not answer on {{ $labels.instance }}"
          description: "Its virtual addresses have moved to other nodes."
      - alert: DuravipAddressMoved
        expr: increase(duravip_acquired_total[5m]) > 0 and on (instance, job) time() - process_start_time_seconds > 600
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} has taken over virtual addresses"
          description: "`duravip history` has the reason."
      - alert: DuravipLeaseLost
        expr: increase(duravip_lapses_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lost its lease and released all addresses"
          description: "The network between the members, or the machine, stood still. `duravip history` says more."
      - alert: DuravipAddressDisputed
        expr: increase(duravip_claims_total[10m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "another machine answers for an address of {{ $labels.instance }}"
          description: "`duravip explain ADDRESS` names its hardware address."
      - alert: DuravipAddressRemoved
        expr: increase(duravip_lost_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "another program removed virtual addresses on {{ $labels.instance }}"
          description: "duravip adds them again; find out what else configures the interface."

  - name: eccluster-logs
    rules:
      - alert: LogdDown
        expr: up{job="logd"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "logd does not answer on {{ $labels.instance }}"
          description: "Programs that write to its sockets wait or lose lines."
      - alert: LogdDiskFull
        expr: logd_disk_full == 1 or logd_manager_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the disk for logs of {{ $labels.instance }} is full"
      - alert: LogdBacklogFills
        expr: logd_journal_bytes / logd_max_backlog_bytes > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the journal of {{ $labels.log }} on {{ $labels.instance }} is at {{ $value | humanizePercentage }} of its limit"
          description: "`logd logs` names the subscriber that does not read."
      - alert: LogdRecordsDropped
        expr: increase(logd_subscriber_dropped_records_total[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "lines of {{ $labels.log }} on {{ $labels.instance }} were dropped unread"
          description: "The journal has reached max_backlog."
      - alert: LogdSubscriberBehind
        expr: logd_subscriber_lag_seconds > 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "the subscriber {{ $labels.subscriber }} of {{ $labels.log }} is {{ $value | humanizeDuration }} behind on {{ $labels.instance }}"

  - name: eccluster-counts
    rules:
      - alert: CidrDown
        expr: up{job="cidr"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "cidr does not answer on {{ $labels.instance }}"
      - alert: CidrWindowsLost
        expr: increase(cidr_windows_lost_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "counts of {{ $labels.instance }} did not reach a CIDR server and were dropped"
