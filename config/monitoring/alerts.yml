# Alert rules for Prometheus. Adjust the thresholds to your load. `alerts.test.yml` tests the rules.
groups:
  - name: wiber
    rules:
      - alert: WiberDown
        expr: up{job=~"wiber.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus."
          description: "Start the process, or check the network and the credentials."

      - alert: WiberNoLeader
        expr: max by (job) (wiber_has_leader) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The cluster {{ $labels.job }} has no leader and takes no messages."
          description: "Bring a majority of the nodes back. `wiber status` shows which are missing."

      - alert: WiberCannotStore
        expr: max by (job) (wiber_can_store) == 0 unless max by (job) (wiber_has_leader) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The cluster {{ $labels.job }} has a leader, but stores no messages."
          description: "`wiber status` says why: cut links, full disks, or a follower that must catch up."

      - alert: WiberAllDown
        expr: max by (job) (up{job=~"wiber.*",job!~".*gateway.*"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of the cluster {{ $labels.job }} answers Prometheus."
          description: "Start the nodes, or check the network and the credentials."

      - alert: WiberVoterLost
        expr: wiber_voters - wiber_voters_ready > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The leader {{ $labels.instance }} cannot count on all voters."
          description: "Fewer other nodes may fail now. `wiber status` names the member that is down, cut off or far behind."

      - alert: WiberNoSpareNode
        expr: wiber_tolerated_failures == 0 and wiber_voters > 2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "One more failure can stop the cluster {{ $labels.job }}."
          description: "Restart no node until the member that `wiber status` names works again."

      - alert: WiberNotMember
        expr: wiber_member == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} runs but takes no part in the cluster."
          description: "Run `wiber status`, which says why and what to do."

      - alert: WiberFrequentElections
        expr: max by (job) (increase(wiber_leader_changes_total[15m])) > 4
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The leader of {{ $labels.job }} changes often."
          description: "Look for a slow disk, a busy machine or a slow network."

      - alert: WiberDiskHung
        expr: wiber_disk_hung == 1
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs, so the node is out of service."
          description: "Restart no other node. Check the disk, or replace the node. It comes back by itself with the disk."

      - alert: WiberDiskFull
        expr: wiber_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, so the node takes no messages."
          description: "Free disk space, or delete records. The node continues by itself."

      - alert: WiberDiskFilling
        expr: wiber_disk_filling == 1 unless wiber_disk_full == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, or will be full within a day."
          description: "`wiber status` names the largest topics. Delete records, set a retention, or add disk space."

      - alert: WiberReloadFailed
        expr: wiber_reload_failed == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use a changed file, and may not start with it."
          description: "`wiber reload` names the file and the reason."

      - alert: WiberConfigDiffers
        expr: wiber_config_differences > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The cluster.yaml of {{ $labels.instance }} differs from that of the other nodes."
          description: "`wiber status` names the keys. Until the files agree, the longest retention applies."

      - alert: WiberClusterReplaced
        expr: count by (job) (count by (job, cluster_id) (last_over_time(wiber_node_info{cluster_id!=""}[1d]))) > 1
        labels:
          severity: critical
        annotations:
          summary: "The nodes of {{ $labels.job }} have had more than one cluster id within a day."
          description: "Unless you have restored a backup, they have started with empty or wrong data folders. Check the volumes."

      - alert: WiberCertificateExpires
        expr: wiber_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "A certificate of {{ $labels.instance }}, of its chain or of its CA expires within 14 days."
          description: "The log names it. Renew it, for example with `wiber certs`. No restart is needed."

      - alert: WiberBackupBehind
        # A node that the backup does not reach has an older time. While nothing can be restored, the age is 100 years.
        expr: min by (job) (wiber_backup_age_seconds{kind="continuous"}) > 300 or min by (job) (wiber_backup_age_seconds) > 2 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ if gt $value 3e9 }}No backup can restore {{ $labels.job }}.{{ else }}The newest backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old.{{ end }}"
          description: "Check the output of `wiber backup`. After a restore, it needs a new place. If no more backups are wanted, run `wiber backup --forget`."

      - alert: WiberLogDamaged
        expr: wiber_log_damaged == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The log of {{ $labels.instance }} has damage that is not repaired."
          description: "`wiber status` names the file and what the node waits for. Keep the other nodes running."

      - alert: WiberLogRepaired
        # `increase` misses a repair that a node finishes at its start, before the first scrape.
        expr: increase(wiber_log_repairs_total[1h]) > 0 or (wiber_log_repairs_total > 0 and wiber_uptime_seconds < 3600)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has repaired damage in its log."
          description: "Its disk has returned other data than was written. Check the disk, or replace it."

      - alert: WiberLogTailInDoubt
        expr: wiber_log_tail_in_doubt == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} may have lost the end of its log, so an election cannot count on it."
          description: "Start the members that it waits for. `wiber status` names them."

      - alert: WiberNearLimit
        expr: max by (job, limit) (wiber_limit_used / (wiber_limit_max > 0)) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The cluster {{ $labels.job }} uses 80% or more of its limit of {{ $labels.limit }}."
          description: "Delete some, or raise limits.max_{{ $labels.limit }} in cluster.yaml. The limits of sleeping jobs, steps and children are fixed: let jobs end, or cancel them."

      - alert: WiberNearRoomLimit
        expr: max by (job) (wiber_room_rows / (wiber_room_rows_max > 0)) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The cluster {{ $labels.job }} uses 80% or more of its limit of rooms, participants and blocks."
          description: "Delete the topics of old rooms, or raise limits.max_tracked_records in cluster.yaml."

      - alert: WiberSlowDisk
        expr: histogram_quantile(0.99, rate(wiber_flush_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Over 1% of the flushes of {{ $labels.instance }} take more than 100 ms."
          description: "Look for other programs that use the disk."

      - alert: WiberLongPauses
        expr: wiber_longest_pause_seconds >= 0.1
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "Tasks keep holding a thread of {{ $labels.instance }} for 100 ms or more."
          description: "Such pauses delay heartbeats and can cause elections. Look for a busy or swapping machine."

      - alert: WiberSlowPublishes
        expr: histogram_quantile(0.99, rate(wiber_publish_duration_seconds_bucket[5m])) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Over 1% of the publishes on {{ $labels.instance }} take more than a second."
          description: "If commits are fast, the cluster is overloaded. Otherwise check disks and network."

      - alert: WiberPublishTimeouts
        expr: rate(wiber_timeouts_total[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Publishes on {{ $labels.instance }} keep ending with an unknown result."
          description: "Look for elections, slow disks and overload."

      - alert: WiberApplyLag
        expr: wiber_commit_index - wiber_applied_index > 1000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} applies committed entries too slowly."
          description: "Its subscribers get records late. Check its processor and disk."

      - alert: WiberGroupLag
        expr: |
          min by (job, topic, group) ((wiber_group_lag - wiber_group_sleeping - wiber_group_behind_sleepers) or wiber_group_lag) > 10000
            unless on (job, topic, group) wiber_group_paused == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The group {{ $labels.group }} of {{ $labels.topic }} is more than 10,000 records behind."
          description: "Start more consumers, or find out why they are slow."

      - alert: WiberScheduleFailing
        expr: max by (job) (wiber_schedules_failing) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The runs of {{ $value }} schedules are refused or overdue."
          description: "`wiber schedules` shows which ones, and why."

      - alert: WiberDeadLetters
        expr: max by (job, topic, group) (wiber_group_trouble_seconds{trouble="dead_letters"})
        labels:
          severity: warning
        annotations:
          summary: "The group {{ $labels.group }} of {{ $labels.topic }} gave up on records."
          description: "Read its dead-letter topic to see which records fail. For a NATS consumer, subscribe to its MAX_DELIVERIES advisories to see the next ones."

      - alert: WiberJobsLost
        expr: min by (job, topic, group) (wiber_group_trouble_seconds{trouble="lost_jobs"}) < 3600
        labels:
          severity: critical
        annotations:
          summary: "Records of {{ $labels.topic }} were deleted before the group {{ $labels.group }} had ended them."
          description: "Its page counts them. Raise the topic's limits or the retention, add workers, or delete the group if nobody needs it."

      - alert: WiberParkedKeys
        expr: max by (job, topic, group) (wiber_group_trouble_seconds{trouble="parked_keys"}) > 300
        labels:
          severity: warning
        annotations:
          summary: "The group {{ $labels.group }} of {{ $labels.topic }} has parked keys, whose records wait."
          description: "Redrive or drop its dead letters."

      - alert: WiberGroupWithoutMembers
        expr: max by (job, topic, group) (wiber_group_trouble_seconds{trouble="no_member"}) > 900
        labels:
          severity: warning
        annotations:
          summary: "Records wait for the group {{ $labels.group }} of {{ $labels.topic }}, which has no member that can take them."
          description: "Start its workers, or delete the group. Jobs with steps need a worker that knows steps."

      - alert: WiberGroupStuck
        expr: max by (job, topic, group) (wiber_group_trouble_seconds{trouble="stuck"}) > 1800
        labels:
          severity: warning
        annotations:
          summary: "Records wait for the group {{ $labels.group }} of {{ $labels.topic }}, which makes no progress."
          description: "Its page shows who holds the oldest record. A NATS consumer may be paused, or have no client."

      - alert: WiberGroupPaused
        expr: max by (job, topic, group) (wiber_group_trouble_seconds{trouble="paused"}) > 86400
        labels:
          severity: warning
        annotations:
          summary: "Records have waited for a day for the paused group {{ $labels.group }} of {{ $labels.topic }}."
          description: "Resume the group, or delete it."

      - alert: WiberManyGroupsInTrouble
        expr: |
          max by (job, trouble) (wiber_groups_in_trouble{trouble!="paused"}) > 50
            unless on (job, trouble) wiber_group_trouble_seconds{trouble!~"dead_letters|lost_jobs"} < 1800
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} have the trouble {{ $labels.trouble }}, and other alerts name only 50."
          description: "The page Groups and `wiber groups` show the others."

      - alert: WiberMemoryFilling
        expr: wiber_memory_own_bytes / wiber_memory_allowed_bytes >= 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the memory that it may use."
          description: "Add memory, or delete topics. From 65% on, the cluster refuses new topics, conversations, rooms, participants and blocks."

      - alert: WiberMemoryShort
        expr: wiber_memory_short == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster refuses new topics, conversations, rooms, participants and blocks, because {{ $labels.instance }} is short of memory."
          description: "Give that node more memory. Or delete topics, and restart the node if its memory does not fall."

      - alert: WiberMemoryLow
        expr: wiber_memory_used_bytes / wiber_memory_limit_bytes > 0.9
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Over 90% of the memory of the machine or the container of {{ $labels.instance }} is in use."
          description: "Add memory before the kernel kills the process, or delete topics, keys or delayed messages."

      - alert: WiberClockNotSynchronised
        expr: wiber_clock_synchronised == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not know cluster time."
          description: "Run `wiber clock`, and check that the time ports are open for UDP."

      - alert: WiberOpenFiles
        expr: process_open_fds{job=~"wiber.*"} / process_max_fds > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses over 80% of its limit of open files."
          description: "Close unused connections, or raise the limit."

      - alert: WiberGatewayCrowded
        expr: wiber_gateway_waiting_used / wiber_gateway_waiting_max > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The gateway {{ $labels.instance }} has over 90% of the waiting clients that it allows."
          description: "Add a gateway, or raise its limit of open files."

      - alert: WiberGatewayErrors
        expr: |
          sum by (job, instance) (rate(wiber_gateway_requests_total{status=~"5.."}[5m]))
            / sum by (job, instance) (rate(wiber_gateway_requests_total[5m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The gateway {{ $labels.instance }} fails over 5% of its requests."
          description: "Check that it reaches the nodes."

      - alert: WiberUsersRefused
        # The average also catches a refusal that comes and goes, as at the limit of connections.
        expr: avg_over_time(wiber_gateway_app_refusing_all[2m]) >= 0.5
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The gateway {{ $labels.instance }} refuses all users of your application. The cause is: {{ $labels.cause }}."
          description: >-
            {{ if eq $labels.cause "disk" }}Users cannot send. Add disk space, or delete topics.
            {{- else if eq $labels.cause "check" }}Users cannot send, because the URL of --app-check fails. The gateway's log has the cause.
            {{- else if eq $labels.cause "topics" }}Users cannot begin conversations. Raise limits.max_topics, or delete topics.
            {{- else if eq $labels.cause "memory" }}Users cannot begin conversations or join rooms. Add memory to the node that `wiber status` names, or delete topics.
            {{- else if eq $labels.cause "connections" }}Users cannot connect. Add a gateway, or raise its limit of open files.
            {{- else if eq $labels.cause "rights" }}The gateway's login needs the right monitor, and publish and subscribe for all topics.
            {{- else }}The gateway reaches no majority of the nodes, or no admin port. Run `wiber status`.{{ end }}

      - alert: WiberUsersSpaceFilling
        expr: predict_linear(wiber_gateway_app_free_bytes[6h], 86400) < 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "At this rate, the gateway {{ $labels.instance }} will refuse all users' messages within a day."
          description: "Add disk space, or lower --app-limit bytes. The dashboard shows who stores most."

      - alert: WiberUsersCrowded
        expr: wiber_gateway_app_sockets / wiber_gateway_app_sockets_max > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The gateway {{ $labels.instance }} has over 90% of the users' sockets that it allows."
          description: "Add a gateway, or raise its limit of open files."

      - alert: WiberUserOverBudget
        expr: increase(wiber_gateway_app_refusals_total{cause="bytes"}[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "A user of the gateway {{ $labels.instance }} has stored all the bytes that a day allows."
          description: "The dashboard shows who stores most. Remove that user, or raise --app-limit bytes."
