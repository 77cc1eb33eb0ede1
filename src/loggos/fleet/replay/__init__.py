"""What-if analysis: replays a recorded trace under different scheduling policies and compares the results.

trace.py    reads nodes and pods from a directory of CSV files
replay.py   replays a trace under one policy and takes measurements
report.py   formats the results as a table, as JSON data and as a self-contained HTML page
"""
