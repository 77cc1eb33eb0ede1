"""`loggos bench headline` measures this checkout, its releases and its peers in the same alternating rounds.

`catalog` lists the rows, each a function of `workloads` on some of the `systems`. `run` warms and measures them, `results` saves
each row as it ends, and `tables` reports what is saved. docs/decisions/performance.md gives the reasons.
"""
