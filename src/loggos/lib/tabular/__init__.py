"""Tables as people and spreadsheets save them, read alike by all that takes one: jobs, measurements, load tests, traces.

encoding.py   the encoding detector; pure
text.py       a file's lines, whatever its encoding, line ends and compression                     (shell)
delimited.py  the CSV reader: delimiter, quoting, titles
records.py    its rows as dicts of text, for jobs
sheet.py      its rows as columns of measurements, with units and decimal marks, for the planner and the fleet
number_formats.py    how a column's numbers are written: decimal marks, thousands, per cent; pure

Whoever reads a table decides what its columns mean; here nothing is known of times, series or nodes.
"""
