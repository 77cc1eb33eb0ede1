"""The what-if engine: what a loss of nodes, a further node, another load or a release would do to a cluster. It is pure.

inputs.py     the cluster's state, and the scenario
results.py    the impact
engine.py     `what_if`, which joins the parts below, and the machines that a load needs
cluster.py    the quorum, partitions and blocks
services.py   services, databases and volumes
limits.py     measured use and headroom against capacity
connections.py  the replicas' connections against what their databases allow
evidence.py   whether a service is known to hold the load
release.py    the result of a dry run
wording.py    an impact in sentences

The engine errs on the side of failure. tests/capacity/impact/test_seeds.py compares it with simulated clusters.
"""
