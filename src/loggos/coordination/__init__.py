"""The coordination service, modelled on Chubby and ZooKeeper: a replicated tree of znodes, with sessions, watches and locks.

`state_machine.py` holds the replicated state, `service.py` connects it to the clients of one node, and `zookeeper/` implements
the wire protocol.
"""
