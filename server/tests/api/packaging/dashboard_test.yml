# For `promtool test rules`: what the dashboard's panels show. A query is named after its panel.
#
# `_` is a scrape that Prometheus did not try, because it was down.
rule_files: [dashboard.yml]
evaluation_interval: 1m
tests:
  - name: the first events are shown in full, for as long as later ones
    interval: 1m
    input_series:
      - {series: 'quorate_consensus_revision{job="q",instance="s1"}', values: 7x119}
      - {series: 'quorate_consensus_revision{job="q",instance="s2"}', values: 7x119}
      - {series: 'quorate_elections_total{job="q",instance="s1",virtual_storage="default",outcome="elected",reason="unhealthy"}', values: _x30 3x89}
      - {series: 'quorate_elections_total{job="q",instance="s2",virtual_storage="default",outcome="elected",reason="unhealthy"}', values: _x30 1x89}
      - {series: 'quorate_failover_seconds_bucket{job="q",instance="s1",virtual_storage="default",le="0.05"}', values: _x30 1x89}
      - {series: 'quorate_failover_seconds_bucket{job="q",instance="s1",virtual_storage="default",le="+Inf"}', values: _x30 1x89}
      - {series: 'quorate_settled_total{job="q",instance="s1",virtual_storage="default"}', values: _x30 900x89}
      - {series: 'gitaly_praefect_notifications_reconnects_total{job="q",instance="s1",state="disconnected"}', values: _x30 1x89}
      - {series: 'quorate_probes_total{job="q",instance="s1",virtual_storage="default",storage="g1",evidence="refused"}', values: _x30 2x89}
      - {series: 'quorate_store_errors_total{job="q",instance="s1",operation="votes_read",kind="timeout"}', values: _x30 4x89}
      - {series: 'quorate_store_operation_seconds_bucket{job="q",instance="s1",operation="votes_read",le="0.05"}', values: _x30 4x89}
      - {series: 'quorate_store_operation_seconds_bucket{job="q",instance="s1",operation="votes_read",le="+Inf"}', values: _x30 4x89}
      - {series: 'quorate_replications_total{job="q",instance="s1",virtual_storage="default",storage="g1",outcome="copied"}', values: _x30 5x89}
      - {series: 'quorate_replication_seconds_bucket{job="q",instance="s1",virtual_storage="default",outcome="copied",le="0.05"}', values: _x30 5x89}
      - {series: 'quorate_replication_seconds_bucket{job="q",instance="s1",virtual_storage="default",outcome="copied",le="+Inf"}', values: _x30 5x89}
      - {series: 'quorate_lookup_seconds_count{job="q",instance="s1",outcome="ok"}', values: _x30 3x89}
      - {series: 'quorate_lookup_seconds_count{job="q",instance="s1",outcome="unavailable"}', values: _x30 1x89}
      - {series: 'quorate_lookup_seconds_bucket{job="q",instance="s1",outcome="ok",le="0.05"}', values: _x30 3x89}
      - {series: 'quorate_lookup_seconds_bucket{job="q",instance="s1",outcome="ok",le="+Inf"}', values: _x30 3x89}
    promql_expr_test:
      - expr: New_primaries_in_the_last_hour_by_reason:A
        eval_time: 31m
        exp_samples: [{labels: 'New_primaries_in_the_last_hour_by_reason:A{reason="unhealthy"}', value: 4}]
      - expr: New_primaries_in_the_last_hour_by_reason:A
        eval_time: 85m
        exp_samples: [{labels: 'New_primaries_in_the_last_hour_by_reason:A{reason="unhealthy"}', value: 4}]
      - expr: New_primaries_in_the_last_hour_by_reason:A > 0
        eval_time: 95m
        exp_samples: []
      - {expr: 'Duration_of_failovers_in_the_last_hour:A', eval_time: 31m, exp_samples: [{labels: 'Duration_of_failovers_in_the_last_hour:A', value: 0.025}]}
      - expr: Bulk_failover_in_the_last_hour:A
        eval_time: 31m
        exp_samples: [{labels: 'Bulk_failover_in_the_last_hour:A{virtual_storage="default"}', value: 900}]
      - expr: Lost_connections_for_notifications_in_the_last_hour:A
        eval_time: 31m
        exp_samples: [{labels: 'Lost_connections_for_notifications_in_the_last_hour:A{instance="s1"}', value: 1}]
      - expr: Failed_probes:A
        eval_time: 31m
        exp_samples: [{labels: 'Failed_probes:A{evidence="refused",instance="s1",storage="g1"}', value: 2}]
      - expr: Failed_operations:A
        eval_time: 31m
        exp_samples: [{labels: 'Failed_operations:A{kind="timeout",operation="votes_read"}', value: 4}]
      - expr: Five_slowest_operations_p99:A
        eval_time: 31m
        exp_samples: [{labels: 'Five_slowest_operations_p99:A{operation="votes_read"}', value: 0.0495}]
      - expr: Transfers_by_outcome:A
        eval_time: 31m
        exp_samples: [{labels: 'Transfers_by_outcome:A{outcome="copied",storage="g1"}', value: 5}]
      - expr: Transfer_duration_p99:A
        eval_time: 31m
        exp_samples: [{labels: 'Transfer_duration_p99:A{outcome="copied"}', value: 0.0495}]
      - {expr: 'Lookups_that_fail:A', eval_time: 31m, exp_samples: [{labels: 'Lookups_that_fail:A', value: 0.25}]}
      - {expr: 'Lookup_latency:A', eval_time: 31m, exp_samples: [{labels: 'Lookup_latency:A', value: 0.025}]}

  - name: after a gap in scraping or a restart only new events are shown
    interval: 1m
    input_series:
      - {series: 'quorate_consensus_revision{job="q",instance="s1"}', values: 7x89 _x20 7x89}
      # Nothing happened in the gap.
      - {series: 'quorate_elections_total{job="q",instance="s1",virtual_storage="default",outcome="elected",reason="unhealthy"}', values: 900x89 _x20 900x89}
      - {series: 'quorate_settled_total{job="q",instance="s1",virtual_storage="default"}', values: 900x89 _x20 900x89}
      - {series: 'quorate_store_errors_total{job="q",instance="s1",operation="votes_read",kind="timeout"}', values: 900x89 _x20 900x89}
      # The first one of its reason happened in the gap.
      - {series: 'quorate_elections_total{job="q",instance="s1",virtual_storage="default",outcome="elected",reason="drained"}', values: _x110 2x89}
      # The supervisor restarted in the gap, and elected again much later.
      - {series: 'quorate_elections_total{job="q",instance="s1",virtual_storage="default",outcome="elected",reason="preferred"}', values: 3x89 _x25 3x84}
    promql_expr_test:
      - expr: New_primaries_in_the_last_hour_by_reason:A > 0
        eval_time: 120m
        exp_samples:
          - {labels: 'New_primaries_in_the_last_hour_by_reason:A{reason="drained"}', value: 2}
          - {labels: 'New_primaries_in_the_last_hour_by_reason:A{reason="preferred"}', value: 3}
      - {expr: 'Bulk_failover_in_the_last_hour:A > 0', eval_time: 111m, exp_samples: []}
      - {expr: 'Failed_operations:A', eval_time: 111m, exp_samples: []}
