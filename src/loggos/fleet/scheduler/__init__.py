"""The fleet scheduler: it takes events and returns a plan of placements and evictions, each with its reason.

    scheduler.py    `Scheduler`, the entry point
    round.py        one scheduling round
    specs.py        the specifications of nodes, resource requests, jobs and queues
    events.py       the input events
    view.py         the whole state as an input, for callers that keep it themselves
    stopping.py     tasks that still hold resources while they stop
    plan.py         the output decisions
    fleet.py        the state of all nodes and jobs
    node_state.py   the free resources of one node
    shapes.py       groups tasks with equal requests and constraints
    candidates.py   finds the best node for such a group incrementally
    scores/         scoring functions: bin packing, GPU packing and fragmentation
    topology.py     affinity, anti-affinity and topology spread
    soft_spread.py  spreads replicas where possible
    fairness.py     queues with quotas and dominant resource fairness
    gangs.py        all-or-nothing placement
    preemption.py   selects the fewest victims
    backfill.py     reservations for backfilling
    rebalance.py    moves tasks within disruption budgets
    explain.py      why a job is pending

It uses no clock, randomness or I/O, so the same events always give the same plans.
"""
