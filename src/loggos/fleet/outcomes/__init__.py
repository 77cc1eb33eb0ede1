"""Checks that a running service does what its owner expects, in ways that know no framework (docs/decisions/releases.md).

    api.py       the route `fleet.check`, which collects the evidence when it is asked, and stores nothing
    replicas.py  what the agent of a replica sees: its front page, and the files that it has written
    findings.py  turns that evidence into findings with their remedies

No finding fails a release.
"""
