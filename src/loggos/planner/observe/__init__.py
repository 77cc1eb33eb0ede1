"""Measurements in: what was recorded elsewhere becomes `Series`, and everything odd about it becomes a `Finding`.

findings.py      findings, and the `Observation` that every reader gives
timestamps.py       times as people and machines write them: epoch, ISO 8601, zones, daylight saving
series_builder.py        points in any order to ordered series; what all readers share
format_detection.py         a file by what is in it                                                              (shell)
csvfile.py       a table to series; column_detection.py: which column is what; timecolumn.py, dates.py: its times
csv_fast_path.py          many rows of plain cells at once; pure
request_aggregation.py      single requests to series by steps; pure. accesslog.py, loadgenerators.py: who writes them      (shell)
sar_cloudwatch.py      sar and CloudWatch                                                                   (shell)
jsonfile.py      a JSON document, however it was saved                                                (shell)
request_rate.py          requests per second, out of whatever was measured; pure
loadtest.py      a table of loads and throughputs                                                     (shell)
prometheus_text.py    Prometheus and OpenMetrics text, one scrape or many
prometheus_responses.py           answers of the Prometheus HTTP API, and what `promtool query` prints
prometheus_client.py    the Prometheus HTTP API itself                                                       (shell)
cleaning.py         counters to rates, gaps, regular grids, filling; pure
derived_metrics.py        arrival rates, utilisation, concurrency, latency quantiles, variation; pure
"""
