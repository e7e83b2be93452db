# See docs/operate/monitoring.md. Test with: promtool test rules alerts_test.yml
groups:
  - name: activebroker
    rules:
      #: A port has not answered for 1 min.
      - alert: ActivebrokerBrokerDown
        expr: up{job="activebroker"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The HTTP port at {{ $labels.instance }} does not answer, or refuses the credential.
      #: A port has not been ready for 2 min.
      - alert: ActivebrokerBrokerNotReady
        expr: activebroker_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            The broker at {{ $labels.instance }} does not reach its fabric. Start the other brokers.
      #: A broker was declared dead in the last 10 min.
      - alert: ActivebrokerBrokerDied
        expr: sum by (job) (increase(activebroker_deaths_total{kind="broker"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A broker was declared dead. The logs of the others name it.
      #: No majority of the data directories has been writable for 1 min.
      - alert: ActivebrokerDataNotWritable
        expr: max by (job) (activebroker_data_writable) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No majority of the data directories works. activebroker status has the reasons.
      #: A data directory has lacked changes for 10 min.
      - alert: ActivebrokerDataDirectoryNotCurrent
        expr: sum by (job) (activebroker_data_directories{state!="current"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A data directory lacks changes. activebroker status has the reason.
      #: A filter has run nowhere for 5 min.
      - alert: ActivebrokerFilterUnplaced
        expr: max by (job) (activebroker_unplaced_filters) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $value }} filters run nowhere. activebroker status has the reasons.
      #: A failure has stopped a filter in the last 10 min.
      - alert: ActivebrokerFilterStopped
        expr: sum by (job, channel) (increase(activebroker_filter_stops_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            A failure has stopped the filter of {{ $labels.channel }}. See activebroker errors.
      #: A filter has lost events for 10 min.
      - alert: ActivebrokerFilterFails
        expr: sum by (job, channel) (rate(activebroker_filter_failed_events_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The filter of {{ $labels.channel }} keeps losing events. See activebroker errors.
      #: A channel's suppliers have waited more than half of the time for 10 min.
      - alert: ActivebrokerBackPressure
        expr: |
          sum by (job, channel) (rate(activebroker_backpressure_seconds_total[5m]))
          / (sum by (job, channel) (activebroker_suppliers) > 0) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Suppliers of {{ $labels.channel }} wait most of the time. See activebroker top.
      #: Input has waited 3 min for a checkpoint.
      - alert: ActivebrokerCheckpointOld
        expr: max by (job, channel) (activebroker_checkpoint_age_seconds) > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            No checkpoint of {{ $labels.channel }} is stored. Look for a slow subscriber or disk.
      #: Events wait, and the watermark has not moved for 15 min.
      - alert: ActivebrokerWatermarkStuck
        expr: |
          max by (job, channel) (changes(activebroker_watermark[10m])) == 0
          and max by (job, channel) (activebroker_watermark_waiting_events) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Events of {{ $labels.channel }} wait for a supplier, which activebroker status names.
      #: A log has failed for 1 min.
      - alert: ActivebrokerLogFailing
        expr: max by (job, channel) (activebroker_log_failing) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The log {{ $labels.channel }} cannot be written. Check its disk.
      #: A consumer group's lag is above 10,000, and has grown for 10 min.
      - alert: ActivebrokerGroupFallsBehind
        expr: |
          max by (job, channel, group) (activebroker_group_lag_events) > 10000
          and max by (job, channel, group) (deriv(activebroker_group_lag_events[10m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Group {{ $labels.group }} of {{ $labels.channel }} falls behind. Add members.
      #: Retention has dropped events that a group has not committed.
      - alert: ActivebrokerGroupLostEvents
        expr: max by (job, channel, group) (activebroker_group_dropped_events) > 0
        labels: {severity: critical}
        annotations:
          summary: Retention has dropped events that group {{ $labels.group }} has not committed.
      #: A channel has had a new gap in the last 10 min.
      - alert: ActivebrokerGapReported
        # The series begins with a channel's first gap, which increase() would miss.
        expr: >-
          max by (job, channel) (activebroker_gaps) unless
          max by (job, channel) (activebroker_gaps)
          == max by (job, channel) (activebroker_gaps offset 10m)
        labels: {severity: critical}
        annotations:
          summary: Events of {{ $labels.channel }} may be missing or repeated. See activebroker status.
      #: A source or sink has failed for 5 min.
      - alert: ActivebrokerConnectorFailing
        expr: max by (job, connector) (activebroker_connector_state{state=~"failed|retrying"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            The connector {{ $labels.connector }} does not work. activebroker status has the error.
      #: A move was rolled back or has failed in the last 10 min.
      - alert: ActivebrokerMoveFailed
        expr: sum by (job) (increase(activebroker_moves_total{outcome!="completed"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A move was rolled back, or has failed. See activebroker story.
