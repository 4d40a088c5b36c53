# Run with `promtool test rules alerts.test.yml`. Each alert must fire for the job wiber-bad, and not for wiber-good.
rule_files:
  - alerts.yml

tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="wiber-bad"}', values: "0x40" }
      - { series: 'up{job="wiber-good"}', values: "1x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberDown",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_has_leader{job="wiber-bad"}', values: "0x40" }
      - { series: 'wiber_has_leader{job="wiber-good"}', values: "1x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberNoLeader",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'up{job="wiber-bad"}', values: "0x40" }
      - { series: 'up{job="wiber-good"}', values: "1x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberAllDown",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_voters{job="wiber-bad"}', values: "3x40" }
      - { series: 'wiber_voters_ready{job="wiber-bad"}', values: "2x40" }
      - { series: 'wiber_voters{job="wiber-good"}', values: "3x40" }
      - { series: 'wiber_voters_ready{job="wiber-good"}', values: "3x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberVoterLost",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_member{job="wiber-bad"}', values: "0x40" }
      - { series: 'wiber_member{job="wiber-good"}', values: "1x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberNotMember",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_leader_changes_total{job="wiber-bad"}', values: "0+1x40" }
      - { series: 'wiber_leader_changes_total{job="wiber-good"}', values: "9x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberFrequentElections",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_disk_hung{job="wiber-bad"}', values: "1x40" }
      - { series: 'wiber_disk_hung{job="wiber-good"}', values: "0x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberDiskHung",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_disk_full{job="wiber-bad"}', values: "1x40" }
      - { series: 'wiber_disk_full{job="wiber-good"}', values: "0x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberDiskFull",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_flush_duration_seconds_bucket{job="wiber-bad",le="0.1"}', values: "0x40" }
      - { series: 'wiber_flush_duration_seconds_bucket{job="wiber-bad",le="5"}', values: "0+60x40" }
      - { series: 'wiber_flush_duration_seconds_bucket{job="wiber-bad",le="+Inf"}', values: "0+60x40" }
      - { series: 'wiber_flush_duration_seconds_bucket{job="wiber-good",le="0.1"}', values: "0+60x40" }
      - { series: 'wiber_flush_duration_seconds_bucket{job="wiber-good",le="5"}', values: "0+60x40" }
      - { series: 'wiber_flush_duration_seconds_bucket{job="wiber-good",le="+Inf"}', values: "0+60x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberSlowDisk",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_publish_duration_seconds_bucket{job="wiber-bad",le="1"}', values: "0x40" }
      - { series: 'wiber_publish_duration_seconds_bucket{job="wiber-bad",le="5"}', values: "0+60x40" }
      - { series: 'wiber_publish_duration_seconds_bucket{job="wiber-bad",le="+Inf"}', values: "0+60x40" }
      - { series: 'wiber_publish_duration_seconds_bucket{job="wiber-good",le="1"}', values: "0+60x40" }
      - { series: 'wiber_publish_duration_seconds_bucket{job="wiber-good",le="5"}', values: "0+60x40" }
      - { series: 'wiber_publish_duration_seconds_bucket{job="wiber-good",le="+Inf"}', values: "0+60x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberSlowPublishes",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_timeouts_total{job="wiber-bad"}', values: "0+1x40" }
      - { series: 'wiber_timeouts_total{job="wiber-good"}', values: "0x26 5x13" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberPublishTimeouts",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_commit_index{job="wiber-bad"}', values: "5000x40" }
      - { series: 'wiber_applied_index{job="wiber-bad"}', values: "10x40" }
      - { series: 'wiber_commit_index{job="wiber-good"}', values: "5000x40" }
      - { series: 'wiber_applied_index{job="wiber-good"}', values: "4990x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberApplyLag",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_group_lag{job="wiber-bad",topic="t",group="g"}', values: "20000x40" }
      - { series: 'wiber_group_lag{job="wiber-good",topic="t",group="g"}', values: "50x40" }
      - { series: 'wiber_group_paused{job="wiber-bad",topic="t",group="g"}', values: "0x40" }
      - { series: 'wiber_group_lag{job="wiber-good",topic="t",group="paused"}', values: "20000x40" }
      - { series: 'wiber_group_paused{job="wiber-good",topic="t",group="paused"}', values: "1x40" }
      - { series: 'wiber_group_lag{job="wiber-good",topic="t",group="workers"}', values: "45000x40" }
      - { series: 'wiber_group_sleeping{job="wiber-good",topic="t",group="workers"}', values: "20000x40" }
      - { series: 'wiber_group_behind_sleepers{job="wiber-good",topic="t",group="workers"}', values: "20000x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberGroupLag",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_schedules_failing{job="wiber-bad"}', values: "1x40" }
      - { series: 'wiber_schedules_failing{job="wiber-good"}', values: "1x20 0x20" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberScheduleFailing",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_clock_synchronised{job="wiber-bad"}', values: "0x40" }
      - { series: 'wiber_clock_synchronised{job="wiber-good"}', values: "1x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberClockNotSynchronised",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'process_open_fds{job="wiber-bad"}', values: "900x40" }
      - { series: 'process_max_fds{job="wiber-bad"}', values: "1024x40" }
      - { series: 'process_open_fds{job="wiber-good"}', values: "90x40" }
      - { series: 'process_max_fds{job="wiber-good"}', values: "1024x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberOpenFiles",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_gateway_waiting_used{job="wiber-bad"}', values: "91x40" }
      - { series: 'wiber_gateway_waiting_max{job="wiber-bad"}', values: "100x40" }
      - { series: 'wiber_gateway_waiting_used{job="wiber-good"}', values: "90x40" }
      - { series: 'wiber_gateway_waiting_max{job="wiber-good"}', values: "100x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberGatewayCrowded",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_gateway_requests_total{job="wiber-bad",status="503"}', values: "0+20x40" }
      - { series: 'wiber_gateway_requests_total{job="wiber-bad",status="200"}', values: "0+99x40" }
      - { series: 'wiber_gateway_requests_total{job="wiber-good",status="503"}', values: "0+1x40" }
      - { series: 'wiber_gateway_requests_total{job="wiber-good",status="200"}', values: "0+99x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberGatewayErrors",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_limit_used{job="wiber-bad",limit="topics"}', values: "80x40" }
      - { series: 'wiber_limit_max{job="wiber-bad",limit="topics"}', values: "100x40" }
      - { series: 'wiber_limit_used{job="wiber-good",limit="topics"}', values: "79x40" }
      - { series: 'wiber_limit_max{job="wiber-good",limit="topics"}', values: "100x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberNearLimit",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_can_store{job="wiber-bad"}', values: "0x40" }
      - { series: 'wiber_can_store{job="wiber-good"}', values: "1x40" }
      - { series: 'wiber_has_leader{job="wiber-bad"}', values: "1x40" }
      - { series: 'wiber_has_leader{job="wiber-good"}', values: "1x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberCannotStore",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_tolerated_failures{job="wiber-bad"}', values: "0x40" }
      - { series: 'wiber_tolerated_failures{job="wiber-good"}', values: "0x40" }
      - { series: 'wiber_voters{job="wiber-bad"}', values: "3x40" }
      - { series: 'wiber_voters{job="wiber-good"}', values: "1x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberNoSpareNode",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_log_damaged{job="wiber-bad"}', values: "1x40" }
      - { series: 'wiber_log_damaged{job="wiber-good"}', values: "0x28 1x1 0x10" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberLogDamaged",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_log_repairs_total{job="wiber-bad"}', values: "0x10 1x29" }
      - { series: 'wiber_log_repairs_total{job="wiber-good"}', values: "1x40" }
      - { series: 'wiber_uptime_seconds{job="wiber-bad"}', values: "9000+60x40" }
      - { series: 'wiber_uptime_seconds{job="wiber-good"}', values: "9000+60x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberLogRepaired",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_log_repairs_total{job="wiber-bad"}', values: "1x40" }
      - { series: 'wiber_log_repairs_total{job="wiber-good"}', values: "0x40" }
      - { series: 'wiber_uptime_seconds{job="wiber-bad"}', values: "0+60x40" }
      - { series: 'wiber_uptime_seconds{job="wiber-good"}', values: "0+60x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberLogRepaired",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_log_tail_in_doubt{job="wiber-bad"}', values: "1x40" }
      - { series: 'wiber_log_tail_in_doubt{job="wiber-good"}', values: "0x28 1x1 0x10" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberLogTailInDoubt",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_longest_pause_seconds{job="wiber-bad"}', values: "0.3x40" }
      - { series: 'wiber_longest_pause_seconds{job="wiber-good"}', values: "0.02x27 0.3 0.02x11" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberLongPauses",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_config_differences{job="wiber-bad"}', values: "1x40" }
      - { series: 'wiber_config_differences{job="wiber-good"}', values: "0x20 1x19" }
      - { series: 'wiber_node_info{job="wiber-bad",cluster_id="a"}', values: "1x10 stale" }
      - { series: 'wiber_node_info{job="wiber-bad",cluster_id="b"}', values: "_x15 1x25" }
      - { series: 'wiber_node_info{job="wiber-good",cluster_id=""}', values: "1x10 stale" }
      - { series: 'wiber_node_info{job="wiber-good",cluster_id="a"}', values: "_x15 1x25" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberConfigDiffers",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]
      - expr: count by (job) (ALERTS{alertname="WiberClusterReplaced",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_backup_age_seconds{job="wiber-bad",kind="continuous"}', values: "0+60x40" }
      - { series: 'wiber_backup_age_seconds{job="wiber-bad",kind="file"}', values: "10x40" }
      - { series: 'wiber_backup_age_seconds{job="wiber-good",kind="continuous",instance="a"}', values: "2x40" }
      - { series: 'wiber_backup_age_seconds{job="wiber-good",kind="continuous",instance="b"}', values: "0+60x40" }
      - { series: 'wiber_backup_age_seconds{job="wiber-good",kind="file"}', values: "900000x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberBackupBehind",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_backup_age_seconds{job="wiber-restored",kind="file"}', values: "3153600000x10" }
    alert_rule_test:
      - alertname: WiberBackupBehind
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: wiber-restored, severity: warning }
            exp_annotations:
              summary: "No backup can restore wiber-restored."
              description: "Check the output of `wiber backup`. After a restore, it needs a new place. If no more backups are wanted, run `wiber backup --forget`."

  - interval: 1m
    input_series:
      - { series: 'wiber_certificate_expiry_timestamp_seconds{job="wiber-bad"}', values: "1000000x40" }
      - { series: 'wiber_certificate_expiry_timestamp_seconds{job="wiber-good"}', values: "2000000x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberCertificateExpires",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_disk_filling{job="wiber-bad",instance="a"}', values: "0x20 1x19" }
      - { series: 'wiber_disk_filling{job="wiber-bad",instance="b"}', values: "1x40" }
      - { series: 'wiber_reload_failed{job="wiber-bad"}', values: "1x40" }
      - { series: 'wiber_disk_filling{job="wiber-good"}', values: "0x27 1x12" }
      - { series: 'wiber_reload_failed{job="wiber-good"}', values: "0x28 1x11" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberDiskFilling",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 2 }]
      - expr: count by (job) (ALERTS{alertname="WiberReloadFailed",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  # A group's series begin with its first dead letter, so no difference shows it.
  - interval: 1m
    input_series:
      - { series: 'wiber_group_dead_letters_total{job="wiber-bad",topic="t",group="g"}', values: "_x29 1x10" }
      - { series: 'wiber_group_trouble_seconds{job="wiber-bad",topic="t",group="g",trouble="dead_letters"}', values: "_x29 0+60x9" }
      - { series: 'wiber_group_trouble_seconds{job="wiber-good",topic="t",group="g",trouble="dead_letters"}', values: "0+60x9 stale" }
    promql_expr_test:
      - expr: count by (job, topic, group) (ALERTS{alertname="WiberDeadLetters",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad",topic="t",group="g"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_group_trouble_seconds{job="wiber-bad",group="a",trouble="parked_keys"}', values: "60+60x40" }
      - { series: 'wiber_group_trouble_seconds{job="wiber-good",group="a",trouble="parked_keys"}', values: "_x27 0+60x12" }
      - { series: 'wiber_group_trouble_seconds{job="wiber-bad",group="b",trouble="no_member"}', values: "60+60x40" }
      - { series: 'wiber_group_trouble_seconds{job="wiber-good",group="b",trouble="no_member"}', values: "_x27 0+60x12" }
      - { series: 'wiber_group_trouble_seconds{job="wiber-bad",group="c",trouble="stuck"}', values: "60+60x40" }
      - { series: 'wiber_group_trouble_seconds{job="wiber-good",group="c",trouble="stuck"}', values: "_x27 0+60x12" }
      - { series: 'wiber_group_trouble_seconds{job="wiber-bad",group="d",trouble="lost_jobs"}', values: "_x30 0+60x9" }
      - { series: 'wiber_group_trouble_seconds{job="wiber-good",group="d",trouble="lost_jobs"}', values: "1800+60x40" }
      - { series: 'wiber_group_trouble_seconds{job="wiber-bad",group="e",trouble="paused"}', values: "86000+60x40" }
      - { series: 'wiber_group_trouble_seconds{job="wiber-good",group="e",trouble="paused"}', values: "36000+60x40" }
      - { series: 'wiber_groups_in_trouble{job="wiber-good",trouble="paused"}', values: "51x40" }
      - { series: 'wiber_groups_in_trouble{job="wiber-bad",trouble="stuck"}', values: "51x40" }
      - { series: 'wiber_groups_in_trouble{job="wiber-good",trouble="stuck"}', values: "50x40" }
    promql_expr_test:
      - expr: count by (alertname, job, group) (ALERTS{alertstate="firing"})
        eval_time: 31m
        exp_samples:
          - { labels: '{alertname="WiberParkedKeys",job="wiber-bad",group="a"}', value: 1 }
          - { labels: '{alertname="WiberGroupWithoutMembers",job="wiber-bad",group="b"}', value: 1 }
          - { labels: '{alertname="WiberGroupStuck",job="wiber-bad",group="c"}', value: 1 }
          - { labels: '{alertname="WiberJobsLost",job="wiber-bad",group="d"}', value: 1 }
          - { labels: '{alertname="WiberGroupPaused",job="wiber-bad",group="e"}', value: 1 }
          - { labels: '{alertname="WiberManyGroupsInTrouble",job="wiber-bad"}', value: 1 }

  - interval: 1m
    input_series:
      - { series: 'wiber_memory_used_bytes{job="wiber-bad"}', values: "95x40" }
      - { series: 'wiber_memory_limit_bytes{job="wiber-bad"}', values: "100x40" }
      - { series: 'wiber_memory_used_bytes{job="wiber-good"}', values: "80x29 95 80x9" }
      - { series: 'wiber_memory_limit_bytes{job="wiber-good"}', values: "100x40" }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="WiberMemoryLow",alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{job="wiber-bad"}', value: 1 }]

  - interval: 1m
    input_series:
      - { series: 'wiber_memory_own_bytes{job="wiber-bad"}', values: "51x20 66x20" }
      - { series: 'wiber_memory_allowed_bytes{job="wiber-bad"}', values: "100x41" }
      - { series: 'wiber_memory_short{job="wiber-bad"}', values: "0x20 1x20" }
      # The peak of one snapshot raises no alert.
      - { series: 'wiber_memory_own_bytes{job="wiber-good"}', values: "49x14 64 49x13 66 49x10" }
      - { series: 'wiber_memory_allowed_bytes{job="wiber-good"}', values: "100x41" }
      - { series: 'wiber_memory_short{job="wiber-good"}', values: "0x29 1 0x10" }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="WiberMemoryFilling",job="wiber-bad"}', value: 1 }
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="WiberMemoryFilling",job="wiber-bad"}', value: 1 }
          - { labels: '{alertname="WiberMemoryShort",job="wiber-bad"}', value: 1 }

  - interval: 1m
    input_series:
      - { series: 'wiber_gateway_app_refusing_all{job="wiber-bad",instance="g",cause="disk"}', values: "0x30 1x30" }
      - { series: 'wiber_gateway_app_refusing_all{job="wiber-good",cause="unavailable"}', values: "0x49 1 0x10" }
      - { series: 'wiber_gateway_app_free_bytes{job="wiber-bad"}', values: "1000-1x60" }
      - { series: 'wiber_gateway_app_free_bytes{job="wiber-good"}', values: "9000-1x60" }
      - { series: 'wiber_gateway_app_sockets{job="wiber-bad"}', values: "95x60" }
      - { series: 'wiber_gateway_app_sockets_max{job="wiber-bad"}', values: "100x60" }
      - { series: 'wiber_gateway_app_sockets{job="wiber-good"}', values: "80x60" }
      - { series: 'wiber_gateway_app_sockets_max{job="wiber-good"}', values: "100x60" }
      - { series: 'wiber_gateway_app_refusals_total{job="wiber-bad",cause="bytes"}', values: "0x45 1x15" }
      - { series: 'wiber_gateway_app_refusals_total{job="wiber-good",cause="bytes"}', values: "7x60" }
      - { series: 'wiber_gateway_app_refusals_total{job="wiber-good",cause="messages"}', values: "0+9x60" }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - { labels: '{alertname="WiberUsersRefused",job="wiber-bad"}', value: 1 }
          - { labels: '{alertname="WiberUsersSpaceFilling",job="wiber-bad"}', value: 1 }
          - { labels: '{alertname="WiberUsersCrowded",job="wiber-bad"}', value: 1 }
          - { labels: '{alertname="WiberUserOverBudget",job="wiber-bad"}', value: 1 }
    alert_rule_test:
      - alertname: WiberUsersRefused
        eval_time: 50m
        exp_alerts:
          - exp_labels: { severity: critical, job: wiber-bad, instance: g, cause: disk }
            exp_annotations:
              summary: "The gateway g refuses all users of your application. The cause is: disk."
              description: "Users cannot send. Add disk space, or delete topics."
