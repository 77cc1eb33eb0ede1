"""The simulated environment: the interfaces of base/interfaces.py on virtual time, a faulty network and faulty disks.

- `hosts`: `SimEnvironment` and `SimHost`, which scenarios use.
- `loop`, `incarnation`: the event loop with a virtual clock, and processes that can be killed or paused.
- `network`, `transport`: links, partitions, listeners and TCP connections.
- `disk`, `inodes`: a disk with faults, and the data that survives a power cut.
- `trace`: the running hash of all events, counters, and random streams.
- `nemesis`: the fault injector, and its schedules of faults, which can be replayed and minimized.
- `interposition`: simulated time and randomness for third-party clients.

The same seed and the same program give the same trace hash. This package knows no service.
"""
