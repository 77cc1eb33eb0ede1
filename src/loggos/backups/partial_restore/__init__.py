"""Restores one topic, path or table from a backup into a running cluster.

The data are written under a temporary name, as any client would write them. One atomic step then gives them their final name, and
fails if that name exists.

The records of a restored topic get different offsets, because they are produced again. Keeping the offsets would mean installing
the topic's segment files directly. That would need a second write path, and would bring along the ids of Kafka producers that are
still in use.
"""
