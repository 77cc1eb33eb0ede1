"""Resource management: decides which task runs on which node.

    scheduler/   the scheduler, which turns events into a plan with reasons, without I/O
    whatif/      replays a recorded trace under different policies and compares them

This package depends neither on the replicated log nor on any service, so it needs no cluster.
"""
