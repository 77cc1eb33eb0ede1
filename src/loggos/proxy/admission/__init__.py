"""Decides when a request may go to a replica, and which requests are refused. Nothing here does I/O or reads a clock.

    gate.py           `Gate`, which joins the following for one service
    replica_limit.py  the requests that one replica's workers can take, found by pings
    latency_limit.py  the requests that a bottleneck behind the workers can take; backlog_detector.py finds one,
                      and flood_watch.py suspects one earlier
    in_flight.py      counts the unanswered requests for both limits
    fair_queue.py     the waiting requests, and whose turn it is
    overload.py       whether the queue holds a burst, or will never end

docs/decisions/proxy.md has the reasons, and tests/proxy/admission/ a simulator.
"""
