# Alert rules for Prometheus. Load them with `rule_files`, and scrape /metrics of every member under one job for each
# cluster. Each diagnostic of `ios doctor` has an alert with the same name, and `runbook` names its section in the docs.
# `ios doctor --endpoints HOST:PORT` prints the next step; any member's client address will do.
groups:
  - name: ios-members
    rules:
      - alert: IosDataDirectoryGone
        expr: ios_condition{name="data-directory-gone"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the data directory is gone, and the member's data is only in memory"
          runbook: docs/operations/runbook.md#data-directory-gone
      - alert: IosDiskFull
        expr: ios_condition{name="disk-full"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the disk is full"
          runbook: docs/operations/runbook.md#disk-full
      - alert: IosDiskReadOnly
        expr: ios_condition{name="disk-read-only"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the file system is read-only"
          runbook: docs/operations/runbook.md#disk-read-only
      - alert: IosDiskPermissionDenied
        expr: ios_condition{name="disk-permission-denied"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the member may not write its files"
          runbook: docs/operations/runbook.md#disk-permission-denied
      - alert: IosDiskStalled
        expr: ios_condition{name="disk-stalled"} == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the disk hangs"
          runbook: docs/operations/runbook.md#disk-stalled
      - alert: IosOutOfResources
        expr: ios_condition{name="out-of-resources"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the system lacks memory or file descriptors"
          runbook: docs/operations/runbook.md#out-of-resources
      - alert: IosQuarantined
        expr: ios_condition{name="quarantined"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the member is in quarantine, and needs an operator"
          runbook: docs/operations/runbook.md#quarantined
      - alert: IosLogForked
        expr: ios_condition{name="log-forked"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the log has forked, and this side has no leader"
          runbook: docs/operations/runbook.md#log-forked
      - alert: IosRefused
        expr: ios_condition{name="refused"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: another member rejects the connections of this member"
          runbook: docs/operations/runbook.md#refused
      - alert: IosCopiedDirectory
        expr: ios_condition{name="copied-directory"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the data directory is a copy, and the member does not vote yet"
          runbook: docs/operations/runbook.md#copied-directory
      - alert: IosBootstrapping
        expr: ios_condition{name="bootstrapping"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the new cluster waits for members"
          runbook: docs/operations/runbook.md#bootstrapping
      - alert: IosLearner
        expr: ios_condition{name="learner"} == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the member has no vote"
          runbook: docs/operations/runbook.md#learner
      - alert: IosNoLeader
        expr: ios_condition{name="no-leader"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the member knows no leader"
          runbook: docs/operations/runbook.md#no-leader
      - alert: IosRepairing
        expr: ios_condition{name="repairing"} == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the disk lost log entries, and they are not repaired yet"
          runbook: docs/operations/runbook.md#repairing
      - alert: IosBehind
        expr: >
          ios_condition{name="behind"} == 1 or max by (job) (ios_commit_index) - on (job) group_right ()
          ios_applied_index > 4096
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the member lags behind the others"
          runbook: docs/operations/runbook.md#behind
      - alert: IosPeerUnreachable
        expr: ios_condition{name="peer-unreachable"} == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the member has no link to another one"
          runbook: docs/operations/runbook.md#peer-unreachable
      - alert: IosCommitsStalled
        expr: ios_condition{name="commits-stalled"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: writes are waiting, and cannot be committed"
          runbook: docs/operations/runbook.md#commits-stalled
      - alert: IosLogFull
        expr: ios_condition{name="log-full"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the log is full, so writes are refused"
          runbook: docs/operations/runbook.md#log-full
      - alert: IosQuotaExceeded
        expr: ios_condition{name="quota-exceeded"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the store is full, so writes that add data are refused"
          runbook: docs/operations/runbook.md#quota-exceeded
      - alert: IosTooSmall
        expr: ios_condition{name="too-small"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: this member is too small for the data, and will stop if that keeps growing"
          runbook: docs/operations/runbook.md#too-small
      - alert: IosAlarm
        expr: ios_condition{name="alarm"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: an operator's alarm blocks writes"
          runbook: docs/operations/runbook.md#alarm
      - alert: IosConnectionsRefused
        expr: ios_condition{name="connections-refused"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the member rejects new connections"
          runbook: docs/operations/runbook.md#connections-refused
      - alert: IosOverloaded
        expr: ios_condition{name="overloaded"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the member is overloaded"
          runbook: docs/operations/runbook.md#overloaded
      - alert: IosClientMemory
        expr: ios_condition{name="client-memory"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the memory for clients runs out"
          runbook: docs/operations/runbook.md#client-memory
      - alert: IosCertificateInvalid
        expr: ios_condition{name="certificate-invalid"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: the TLS certificate has expired, is not valid yet, or is not for servers"
          runbook: docs/operations/runbook.md#certificate-invalid
      - alert: IosAddressChanged
        expr: ios_condition{name="address-changed"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the cluster knows the member by another address"
          runbook: docs/operations/runbook.md#address-changed
      - alert: IosForeignMember
        expr: ios_condition{name="foreign-member"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the member has met a member of another cluster"
          runbook: docs/operations/runbook.md#foreign-member
      - alert: IosQuotaNearlyFull
        expr: ios_condition{name="quota-nearly-full"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the state is above 80 % of the quota"
          runbook: docs/operations/runbook.md#quota-nearly-full
      - alert: IosSmallestMember
        expr: ios_condition{name="smallest-member"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the memory or disk of this member limits the quota of the cluster"
          runbook: docs/operations/runbook.md#smallest-member
      - alert: IosDiskNearlyFull
        expr: ios_condition{name="disk-nearly-full"} == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: less than a tenth of the disk, and less than 10 GiB, is free"
          runbook: docs/operations/runbook.md#disk-nearly-full
      - alert: IosDiskDamaged
        expr: ios_condition{name="disk-damaged"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a file is corrupted, and the member cannot repair it"
          runbook: docs/operations/runbook.md#disk-damaged
      - alert: IosDiskSlow
        expr: ios_condition{name="disk-slow"} == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: one sync in a hundred takes longer than 25 ms"
          runbook: docs/operations/runbook.md#disk-slow
      - alert: IosMemoryNearlyFull
        expr: ios_condition{name="memory-nearly-full"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: 90 % of the memory of the machine or the container are used"
          runbook: docs/operations/runbook.md#memory-nearly-full
      - alert: IosLogNearlyFull
        expr: ios_condition{name="log-nearly-full"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the log is above 80 % of length or length_bytes"
          runbook: docs/operations/runbook.md#log-nearly-full
      - alert: IosConnectionsNearlyFull
        expr: ios_condition{name="connections-nearly-full"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: over 80 % of the client connections are in use"
          runbook: docs/operations/runbook.md#connections-nearly-full
      - alert: IosFileLimitLow
        expr: ios_condition{name="file-limit-low"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the limit of open files is too low for clients_max"
          runbook: docs/operations/runbook.md#file-limit-low
      - alert: IosManyElections
        expr: ios_condition{name="many-elections"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: five unplanned elections in ten minutes. Transfers and orderly stops do not count"
          runbook: docs/operations/runbook.md#many-elections
      - alert: IosNotDurable
        expr: ios_condition{name="not-durable"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: [unsafe] lets a power loss destroy acknowledged writes"
          runbook: docs/operations/runbook.md#not-durable
      - alert: IosRootOnLoopback
        expr: ios_condition{name="root-on-loopback"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: every program on the member's machine is root"
          runbook: docs/operations/runbook.md#root-on-loopback
      - alert: IosForTests
        expr: ios_condition{name="for-tests"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the cluster was created to test clients, and may fail their calls on purpose"
          runbook: docs/operations/runbook.md#for-tests
      - alert: IosListensOnLoopback
        expr: ios_condition{name="listens-on-loopback"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the member listens on a loopback address, and its peers are on other machines"
          runbook: docs/operations/runbook.md#listens-on-loopback
      - alert: IosBackupOverdue
        expr: ios_condition{name="backup-overdue"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the last backup of the cluster is older than planned"
          runbook: docs/operations/runbook.md#backup-overdue
      - alert: IosCertificateExpiring
        expr: ios_condition{name="certificate-expiring"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a certificate of a member, client or CA, or a revocation list, ends soon"
          runbook: docs/operations/runbook.md#certificate-expiring
      - alert: IosCertificateRejected
        expr: ios_condition{name="certificate-rejected"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: new files for TLS are not valid, so the old ones stay in use"
          runbook: docs/operations/runbook.md#certificate-rejected
      - alert: IosCertificateUnsuitable
        expr: ios_condition{name="certificate-unsuitable"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a certificate lacks the member's address, or does not fit the CAs"
          runbook: docs/operations/runbook.md#certificate-unsuitable
      - alert: IosTlsWithoutIdentity
        expr: ios_condition{name="tls-without-identity"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: TLS encrypts, but identifies nobody"
          runbook: docs/operations/runbook.md#tls-without-identity

  - name: ios-cluster
    rules:
      - alert: IosMemberDown
        expr: up == 0 and on (job) count by (job) (last_over_time(ios_members[1d]))
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a member does not respond: it is down, hangs, or still reads its state"
          runbook: docs/operations/runbook.md#member-down
      - alert: IosOtherCluster
        expr: count by (job) (count by (job, cluster_id) (ios_cluster_info{cluster_id!="none"})) > 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: members belong to different clusters"
          runbook: docs/operations/runbook.md#other-cluster
      - alert: IosOtherMember
        expr: count_values by (job) ("member", ios_member_id) > 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: a member responds at the address of another"
          runbook: docs/operations/runbook.md#other-member
      - alert: IosAddressesDiffer
        expr: count by (job) (count_values by (job) ("checksum", ios_addresses_checksum)) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: members know different addresses"
          runbook: docs/operations/runbook.md#addresses-differ
      - alert: IosStateDiffers
        expr: increase(ios_state_mismatches_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: two members have different data at the same index"
          runbook: docs/operations/runbook.md#state-differs
      # A learner takes no part in elections, so its view stays behind while it follows the leader.
      - alert: IosStaleView
        expr: >
          ios_view < on (job) group_left () max by (job) (ios_view) and ios_has_leader == 1
          unless on (job, instance) ios_condition{name="learner"} == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a member follows or leads an old view"
          runbook: docs/operations/runbook.md#stale-view
      - alert: IosVersionsDiffer
        expr: count by (job) (count by (job, version) (ios_build_info)) > 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: members run different versions"
          runbook: docs/operations/runbook.md#versions-differ
      - alert: IosClockOff
        expr: abs(ios_time_seconds - timestamp(ios_time_seconds)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a member's clock is wrong by more than a second"
          runbook: docs/operations/runbook.md#clock-off
      - alert: IosNoFailureSurvived
        expr: ios_failures_survived == 0 and etcd_server_is_leader == 1 and ios_members > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the failure of one more member can stop the cluster"
          runbook: docs/operations/runbook.md#no-failure-survived
      - alert: IosNoAnswer
        expr: absent(ios_members)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "no member answers Prometheus"
          runbook: docs/operations/runbook.md#no-answer
      - alert: IosSlowWrites
        expr: >
          histogram_quantile(0.99, sum by (job, le) (rate(ios_request_duration_seconds_bucket{kind="write"}[5m]))) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: one write in a hundred takes longer than a second"
          runbook: docs/operations/runbook.md#slow-writes
      - alert: IosRestarts
        expr: changes(ios_member_starts_total[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a member has started three times in 15 minutes"
          runbook: docs/operations/runbook.md#restarts
