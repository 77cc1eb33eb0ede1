"""The slow checks: problems that only a client of the services can find. The leader's monitor runs them.

The reasons are in docs/decisions/monitoring.md.

A check takes the cluster's addresses and its own last findings, and returns the present ones. It repeats a finding whose subject
it cannot examine, so that a node's failure ends no problem.
"""
