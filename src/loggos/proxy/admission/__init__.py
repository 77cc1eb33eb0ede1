"""The reverse proxy's admission control: decides when a request may go to a replica, and which requests are refused.

A *replica* is one running copy of a service. A *ping* is an empty connection that measures the wait for one of the replica's
workers. Nothing in this package does I/O or reads a clock.

    gate.py           `Gate`, which combines the other modules for one service
    replica_limit.py  how many requests one replica's workers can take, found by pings
    latency_limit.py  how many a bottleneck behind the workers can take; backlog_detector.py proves such a bottleneck,
                      and flood_watch.py suspects it before there is proof
    in_flight.py      counts the unanswered requests for both limits
    fair_queue.py     the waiting requests, and whose turn it is
    overload.py       whether the queue holds a passing burst, or a lasting overload

docs/decisions/proxy.md has the reasons, and tests/proxy/admission/ a simulator.
"""
