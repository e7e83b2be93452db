# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a busy fabric that works
    interval: 1m
    input_series:
      - series: 'up{job="activebroker"}'
        values: 1x30
      - series: 'activebroker_ready'
        values: 1x30
      - series: 'activebroker_deaths_total{kind="broker"}'
        values: 1x30
      - series: 'activebroker_deaths_total{kind="program"}'
        values: 0+1x30
      - series: 'activebroker_data_writable'
        values: 1x30
      - series: 'activebroker_data_directories{state="current"}'
        values: 3x30
      - series: 'activebroker_data_directories{state="absent"}'
        values: 0x30
      - series: 'activebroker_unplaced_filters'
        values: 0x30
      - series: 'activebroker_filter_stops_total{channel="c"}'
        values: 1x30
      - series: 'activebroker_filter_failed_events_total{channel="c"}'
        values: 7x30
      - series: 'activebroker_suppliers{channel="c"}'
        values: 4x30
      - series: 'activebroker_backpressure_seconds_total{channel="c"}'
        values: 0+60x30
      - series: 'activebroker_checkpoint_age_seconds{channel="c"}'
        values: 1x30
      - series: 'activebroker_watermark{channel="c"}'
        values: 0+60x30
      - series: 'activebroker_watermark_waiting_events{channel="c"}'
        values: 50x30
      - series: 'activebroker_log_failing{channel="c"}'
        values: 0x30
      - series: 'activebroker_group_lag_events{channel="c", group="g"}'
        values: 90000-1000x30
      - series: 'activebroker_group_dropped_events{channel="c", group="g"}'
        values: 0x30
      - series: 'activebroker_connector_state{connector="k", state="running"}'
        values: 1x30
      - series: 'activebroker_moves_total{outcome="completed"}'
        values: 0+1x30
      - series: 'activebroker_moves_total{outcome="rolled back"}'
        values: 2x30
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: troubles that are brief
    interval: 1m
    input_series:
      - series: 'up{job="activebroker"}'
        values: 1x27 0 1 1
      - series: 'activebroker_ready'
        values: 1x28 0 0
      - series: 'activebroker_data_writable'
        values: 1x29 0
      - series: 'activebroker_data_directories{state="absent"}'
        values: 0x25 1x4
      - series: 'activebroker_unplaced_filters'
        values: 0x27 1x2
      - series: 'activebroker_filter_failed_events_total{channel="c"}'
        values: 0x23 5x6
      - series: 'activebroker_suppliers{channel="c"}'
        values: 1x30
      - series: 'activebroker_backpressure_seconds_total{channel="c"}'
        values: 0x25 60+60x4
      - series: 'activebroker_checkpoint_age_seconds{channel="c"}'
        values: 0x29 90
      - series: 'activebroker_watermark{channel="c"}'
        values: 100x30
      - series: 'activebroker_watermark_waiting_events{channel="c"}'
        values: 0x27 50x2
      - series: 'activebroker_log_failing{channel="c"}'
        values: 0x29 1
      - series: 'activebroker_group_lag_events{channel="c", group="g"}'
        values: 0x25 20000+1000x4
      - series: 'activebroker_connector_state{connector="k", state="retrying"}'
        values: _x28 1x2
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: all that can go wrong
    interval: 1m
    input_series:
      - series: 'up{job="activebroker"}'
        values: 0x30
      - series: 'activebroker_ready'
        values: 0x30
      - series: 'activebroker_deaths_total{kind="broker"}'
        values: 0x25 1x4
      - series: 'activebroker_data_writable'
        values: 0x30
      - series: 'activebroker_data_directories{state="absent"}'
        values: 1x30
      - series: 'activebroker_unplaced_filters'
        values: 2x30
      - series: 'activebroker_filter_stops_total{channel="c"}'
        values: 0x25 1x4
      - series: 'activebroker_filter_failed_events_total{channel="c"}'
        values: 0+5x30
      - series: 'activebroker_suppliers{channel="c"}'
        values: 2x30
      - series: 'activebroker_backpressure_seconds_total{channel="c"}'
        values: 0+100x30
      - series: 'activebroker_checkpoint_age_seconds{channel="c"}'
        values: 0+60x30
      - series: 'activebroker_watermark{channel="c"}'
        values: 100x30
      - series: 'activebroker_watermark_waiting_events{channel="c"}'
        values: 50x30
      - series: 'activebroker_log_failing{channel="c"}'
        values: 1x30
      - series: 'activebroker_group_lag_events{channel="c", group="g"}'
        values: 0+1000x30
      - series: 'activebroker_group_dropped_events{channel="c", group="g"}'
        values: 0x29 8
      - series: 'activebroker_gaps{channel="first"}'
        values: _x25 1x5
      - series: 'activebroker_gaps{channel="further"}'
        values: 1x25 2x4
      - series: 'activebroker_gaps{channel="old"}'
        values: 3x30
      - series: 'activebroker_connector_state{connector="k", state="retrying"}'
        values: 1x30
      - series: 'activebroker_moves_total{outcome="rolled back"}'
        values: 0x25 1x4
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="ActivebrokerBrokerDown"}', value: 1}
          - {labels: '{alertname="ActivebrokerBrokerNotReady"}', value: 1}
          - {labels: '{alertname="ActivebrokerBrokerDied"}', value: 1}
          - {labels: '{alertname="ActivebrokerDataNotWritable"}', value: 1}
          - {labels: '{alertname="ActivebrokerDataDirectoryNotCurrent"}', value: 1}
          - {labels: '{alertname="ActivebrokerFilterUnplaced"}', value: 1}
          - {labels: '{alertname="ActivebrokerFilterStopped"}', value: 1}
          - {labels: '{alertname="ActivebrokerFilterFails"}', value: 1}
          - {labels: '{alertname="ActivebrokerBackPressure"}', value: 1}
          - {labels: '{alertname="ActivebrokerCheckpointOld"}', value: 1}
          - {labels: '{alertname="ActivebrokerWatermarkStuck"}', value: 1}
          - {labels: '{alertname="ActivebrokerLogFailing"}', value: 1}
          - {labels: '{alertname="ActivebrokerGroupFallsBehind"}', value: 1}
          - {labels: '{alertname="ActivebrokerGroupLostEvents"}', value: 1}
          - {labels: '{alertname="ActivebrokerGapReported"}', value: 2}
          - {labels: '{alertname="ActivebrokerConnectorFailing"}', value: 1}
          - {labels: '{alertname="ActivebrokerMoveFailed"}', value: 1}
