"""A small, deterministic discrete-event simulation library.

It drives load balancing policies, schedulers and queueing models with synthetic or recorded load, and depends on none of them.

    kernel.py          the virtual clock and the event queue
    randomness.py      the interface of random number sources and streams
    distributions.py   distributions of durations, by mean and squared coefficient of variation
    arrivals.py        arrival processes: Poisson, renewal, batched, time-varying and recorded
    station.py         multi-server stations (FIFO or processor sharing) with capacity, speed and failures
    statistics.py      output analysis: quantiles, warm-up detection and confidence intervals
"""
