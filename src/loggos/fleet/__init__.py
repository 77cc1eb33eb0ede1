"""Resource management: decides which task runs on which node.

    scheduler/   the scheduler, which turns events into a plan with reasons, without I/O
    whatif/      replays a recorded trace under different policies and compares them

Must not know: the log, other services.
"""
