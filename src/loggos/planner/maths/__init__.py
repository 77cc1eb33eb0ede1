"""Queueing theory and availability formulas, as pure functions on top of numpy and scipy.

    checks.py             argument validation
    operational_laws.py   operational laws and bounds, which need no fitted model
    queues.py             single stations: M/M/c and related queues, Erlang's formulas, staffing
    mva.py                exact and approximate mean value analysis of closed, open and mixed networks
    network.py            arguments and results of a network analysis
    convolution.py        exact analysis of closed networks with multi-server stations
    usl.py                the universal scalability law
    availability.py       k-of-n availability across nodes, zones and regions

This package must not depend on measurements, prices or products.
"""
