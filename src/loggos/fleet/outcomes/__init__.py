"""Finds faults that a health check misses in a running service, whatever its framework (docs/decisions/releases.md).

    api.py       the API endpoint `fleet.check`, which collects the evidence on request, and stores nothing
    replicas.py  requests a replica's front page, and finds the data that it has written outside its persistent volumes
    findings.py  turns that evidence into findings with their remedies
    first_readiness.py  remembers from when a replica's files count as data
    saving.py    lets the user download that data

A finding is only advice to the user. It never makes a deployment fail, but api/data_guard.py keeps one from beginning.
"""
