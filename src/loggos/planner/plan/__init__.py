"""Turns the user's objectives and load (the intent) into a capacity plan: machines, quorums, partitions, replicas and cost.

    intent.py            the input: objectives, tolerated failures, measurements and node types
    quick_intent.py      an intent from only a node's throughput and price
    scenarios.py         low, middle and high load scenarios at the horizon
    capacity.py          the load that a node can serve within the objective, and the resulting latency
    fault_tolerance.py   the nodes that remain after failures, and availability
    quorum.py            the number of voters and replicas
    placement.py         replica placement across nodes and zones, and reassignment
    node_count.py        the number of nodes of one type that meets every requirement
    make.py              the entry point, which returns a plan or a refusal
    sizing_rules.py      published sizing rules of other systems
    crosschecks.py       compares a plan with those rules
    sensitivity.py       how the plan changes when one input changes
    formatting.py        number formatting

Nothing in this package does I/O.
"""

from loggos.base.extras import importing_extra

with importing_extra(__name__, "plan"):  # Programs import this package's public modules directly.
    import numpy  # noqa: F401
