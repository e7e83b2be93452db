"""What a node reports about itself when the directory or its own program asks.

`counters.py` answers `ReportNode` with a row for each flow, stage, link and move, for
`fabric.status()`. `totals.py` answers `ReportTotals` with sums by channel, which are cheaper: it
visits resting stages only if they are watched, or if rows for filters are requested. `traffic.py`
answers `ReportTraffic` with the rates of one pipeline, for its placement. All only read what the
other components have counted.
"""
