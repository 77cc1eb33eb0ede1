"""The clock, disk, network and processes of a real host, behind the interfaces (base/interfaces.py) that the simulator also has.

    environment.py     HostEnvironment, which holds all interfaces of one process and supervises its tasks
    loop.py            the event loop (uvloop if available), thread switching, time slices and garbage collection
    network.py         TCP and local sockets
    disk.py            the data directory, with direct_io.py and buffer_pool.py
    journal_thread.py  the thread that makes writes durable, with sync_pool.py
    children.py        starts child processes; child.py is their entry point, and prefork.py speeds up the first
    processes.py       process trees, their memory and CPU use
    logs.py            structured log lines
    descriptors.py     the file descriptor limit
    signals.py         the signals that stop a command

This package knows no service. The suite in tests/base/interfaces/ holds it to the same rules as the simulated environment.
"""
