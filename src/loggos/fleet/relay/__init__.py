"""The relay: the process that serves a node's stable addresses (docs/decisions/databases.md).

    agent (addresses.py) --replicas--> runner (runner/relay.py) --replicas and listeners--> relay

service.py chooses a replica for each connection, and connection.py copies the bytes. On a secured cluster, a database has a
second, *encrypting* port, at which encryption.py adds TLS for the clients that use none.

The relay does not use SCHED_BATCH, which is faster on an idle machine, but starves a lone client next to busy processes.
"""
