"""The one model of everything that can run out: a resource has a use, a limit, and a wait. This package is pure.

The wait is the evidence: a resource is *scarce* while work waits for it, or while none of it is left. kinds.py says which metrics
of the history show that for each kind, and assessment.py applies that table. The problems, `fleet why`, the console, the what-if
and the autoscaler all read the resulting records. The reasons are in docs/decisions/capacity.md.
"""
