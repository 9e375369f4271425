# For `promtool test rules`: what the alert rules do when scrapes are missing, and when supervisors restart.
#
# `_` is a scrape that Prometheus did not try, because it was down. `stale` ends a series, as a failed scrape does.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: old events are not reported again after a gap in scraping
    interval: 1m
    input_series:
      # Prometheus was down.
      - {series: 'quorate_consensus_revision{job="q",instance="s1"}', values: 7x89 _x20 7x89}
      - {series: 'quorate_replicas_lost_total{job="q",instance="s1",virtual_storage="default",storage="g1"}', values: 5x89 _x20 5x89}
      - {series: 'quorate_actor_restarts_total{job="q",instance="s1",actor="elector"}', values: 1x89 _x20 1x89}
      - {series: 'quorate_store_errors_total{job="q",instance="s1",operation="votes_read",kind="timeout"}', values: 9x89 _x20 9x89}
      - {series: 'quorate_lookup_seconds_count{job="q",instance="s1",outcome="ok"}', values: 5x89 _x20 5+5x89}
      - {series: 'quorate_lookup_seconds_count{job="q",instance="s1",outcome="unavailable"}', values: 5x89 _x20 5x89}
      # The supervisor did not answer, for less than the period of some rules and for more.
      - {series: 'quorate_consensus_revision{job="q",instance="s2"}', values: 7x89 stale _x3 7x29 stale _x79 7x29}
      - {series: 'quorate_replicas_lost_total{job="q",instance="s2",virtual_storage="default",storage="g1"}', values: 5x89 stale _x3 5x29 stale _x79 5x29}
      - {series: 'quorate_actor_restarts_total{job="q",instance="s2",actor="elector"}', values: 1x89 stale _x3 1x29 stale _x79 1x29}
      - {series: 'quorate_store_errors_total{job="q",instance="s2",operation="votes_read",kind="timeout"}', values: 9x89 stale _x3 9x29 stale _x79 9x29}
    promql_expr_test:
      # Longer ago than an hour, the first number of each counter was new.
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 230m
        exp_samples: [{labels: '{alertname="QuorateSupervisorMissing"}', value: 1}]

  - name: first events are reported although they happened in a gap or after a restart
    interval: 1m
    input_series:
      - {series: 'quorate_consensus_revision{job="q",instance="s1"}', values: 7x89 _x20 7x89}
      # In the gap.
      - {series: 'quorate_replicas_lost_total{job="q",instance="s1",virtual_storage="default",storage="g1"}', values: _x110 5x89}
      # In the gap, and not the first one.
      - {series: 'quorate_replicas_lost_total{job="q",instance="s1",virtual_storage="default",storage="g2"}', values: 5x89 _x20 6x89}
      # One restart of an actor, then one of the supervisor, then again one of the actor.
      - {series: 'quorate_actor_restarts_total{job="q",instance="s1",actor="elector"}', values: 1x89 _x30 1x79}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 109m
        exp_samples: [{labels: '{alertname="QuorateAbsent"}', value: 1}]
      - expr: count by (alertname, storage, actor) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples:
          - {labels: '{alertname="QuorateActorRestarted",actor="elector"}', value: 1}
          - {labels: '{alertname="QuorateReplicasLost",storage="g1"}', value: 1}
          - {labels: '{alertname="QuorateReplicasLost",storage="g2"}', value: 1}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 195m, exp_samples: []}

  - name: the first failed lookups are reported, and their share is at most all
    interval: 1m
    input_series:
      - {series: 'quorate_consensus_revision{job="q",instance="s1"}', values: 7x59}
      - {series: 'quorate_lookup_seconds_count{job="q",instance="s1",outcome="unavailable"}', values: _x30 900x29}
    alert_rule_test:
      - alertname: QuorateLookupsFail
        eval_time: 33m
        exp_alerts:
          - exp_labels: {severity: critical, job: q}
            exp_annotations:
              summary: 100% of primary lookups fail.
              description: "See why: `quorate status`."
      - {alertname: QuorateLookupsFail, eval_time: 40m, exp_alerts: []}

  - name: alerts that wait long need not wait again after a missed scrape
    interval: 1m
    input_series:
      - {series: 'quorate_consensus_revision{job="q",instance="s1"}', values: 7x69 stale _x3 7x69 stale _x3 7x5}
      - {series: 'quorate_failover_pause_seconds{job="q",instance="s1"}', values: 9000x69 stale _x3 9000x69 stale _x3 9000x5}
      - {series: 'quorate_settling{job="q",instance="s1",virtual_storage="default"}', values: 1x69 stale _x3 1x69 stale _x3 1x5}
      - {series: 'quorate_node_verdict{job="q",instance="s1",virtual_storage="default",storage="g1",verdict="healthy"}', values: 1x69 stale _x3 1x69 stale _x3 1x5}
      - {series: 'quorate_replications_queued{job="q",instance="s1",virtual_storage="default",storage="g1"}', values: 5x69 stale _x3 5x69 stale _x3 5x5}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        # An hour after the first gap.
        eval_time: 132m
        exp_samples:
          - {labels: '{alertname="QuorateBulkFailoverSlow"}', value: 1}
          - {labels: '{alertname="QuorateFailoverPaused"}', value: 1}
          - {labels: '{alertname="QuorateReplicationStuck"}', value: 1}
          - {labels: '{alertname="QuorateRepositoriesNotCounted"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        # In the second gap.
        eval_time: 147m
        exp_samples:
          - {labels: '{alertname="QuorateAbsent"}', value: 1}
          - {labels: '{alertname="QuorateBulkFailoverSlow"}', value: 1}
          - {labels: '{alertname="QuorateFailoverPaused"}', value: 1}
          - {labels: '{alertname="QuorateRepositoriesNotCounted"}', value: 1}

  - name: a supervisor that was replaced while Prometheus restarted is not missing
    interval: 1m
    input_series:
      - {series: 'quorate_consensus_revision{job="q",instance="10.0.0.1"}', values: 7x99}
      - {series: 'quorate_consensus_revision{job="q",instance="10.0.0.2"}', values: 7x32}
      - {series: 'quorate_consensus_revision{job="q",instance="10.0.0.3"}', values: _x33 7x66}
    promql_expr_test:
      - {expr: 'last_over_time(ALERTS[90m])', eval_time: 99m, exp_samples: []}

  - name: a silent cluster is reported although another one reports metrics
    interval: 1m
    input_series:
      - {series: 'quorate_consensus_revision{job="q",instance="s1"}', values: 7x30 stale}
      - {series: 'quorate_consensus_revision{job="other",instance="s1"}', values: 7x60}
    alert_rule_test:
      - alertname: QuorateAbsent
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: critical, job: q}
            exp_annotations:
              summary: No supervisor reports metrics. All are down, or Prometheus does not reach them.
              description: "On a supervisor's machine: `quorate status`. If none responds: `systemctl status quorate`."
