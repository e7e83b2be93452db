# See docs/operate/monitoring.md. Test with: promtool test rules alerts_test.yml
groups:
  - name: activebroker
    rules:
      - alert: ActivebrokerBrokerDown
        expr: up{job="activebroker"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The HTTP port at {{ $labels.instance }} does not answer, or refuses the credential.
      - alert: ActivebrokerBrokerNotReady
        expr: activebroker_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            The broker at {{ $labels.instance }} does not reach its fabric. Start the other brokers.
      - alert: ActivebrokerBrokerDied
        expr: sum by (job) (increase(activebroker_deaths_total{kind="broker"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A broker was declared dead. The logs of the others name it.
      - alert: ActivebrokerDataNotWritable
        expr: max by (job) (activebroker_data_writable) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No majority of the data directories works. activebroker status has the reasons.
      - alert: ActivebrokerDataDirectoryNotCurrent
        expr: sum by (job) (activebroker_data_directories{state!="current"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A data directory lacks changes. activebroker status has the reason.
      - alert: ActivebrokerFilterUnplaced
        expr: max by (job) (activebroker_unplaced_filters) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value }} filters run nowhere. activebroker status has the reasons.
      - alert: ActivebrokerFilterStopped
        expr: sum by (job, channel) (increase(activebroker_filter_stops_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            A failure has stopped the filter of {{ $labels.channel }}. See activebroker errors.
      - alert: ActivebrokerFilterFails
        expr: sum by (job, channel) (rate(activebroker_filter_failed_events_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The filter of {{ $labels.channel }} keeps losing events. See activebroker errors.
      - alert: ActivebrokerBackPressure
        expr: |
          sum by (job, channel) (rate(activebroker_backpressure_seconds_total[5m]))
          / (sum by (job, channel) (activebroker_suppliers) > 0) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Suppliers of {{ $labels.channel }} wait most of the time. See activebroker top.
      - alert: ActivebrokerCheckpointOld
        expr: max by (job, channel) (activebroker_checkpoint_age_seconds) > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            No checkpoint of {{ $labels.channel }} is stored. Look for a slow subscriber or disk.
      - alert: ActivebrokerWatermarkStuck
        expr: |
          max by (job, channel) (changes(activebroker_watermark[10m])) == 0
          and max by (job, channel) (activebroker_watermark_waiting_events) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Events of {{ $labels.channel }} wait for a supplier, which activebroker status names.
      - alert: ActivebrokerLogFailing
        expr: max by (job, channel) (activebroker_log_failing) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The log {{ $labels.channel }} cannot be written. Check its disk.
      - alert: ActivebrokerGroupFallsBehind
        expr: |
          max by (job, channel, group) (activebroker_group_lag_events) > 10000
          and max by (job, channel, group) (deriv(activebroker_group_lag_events[10m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Group {{ $labels.group }} of {{ $labels.channel }} falls behind. Add members.
      - alert: ActivebrokerGroupLostEvents
        expr: max by (job, channel, group) (activebroker_group_dropped_events) > 0
        labels: {severity: critical}
        annotations:
          summary: Retention has dropped events that group {{ $labels.group }} has not committed.
      - alert: ActivebrokerGapReported
        # The series begins with a channel's first gap, which increase() would miss.
        expr: >-
          max by (job, channel) (activebroker_gaps) unless
          max by (job, channel) (activebroker_gaps)
          == max by (job, channel) (activebroker_gaps offset 10m)
        labels: {severity: critical}
        annotations:
          summary: Events of {{ $labels.channel }} may be missing or repeated. See activebroker status.
      - alert: ActivebrokerConnectorFailing
        expr: max by (job, connector) (activebroker_connector_state{state=~"failed|retrying"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            The connector {{ $labels.connector }} does not work. activebroker status has the error.
      - alert: ActivebrokerMoveFailed
        expr: sum by (job) (increase(activebroker_moves_total{outcome!="completed"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A move was rolled back, or has failed. See activebroker story.
