"""Chooses the coordinator of a group or a transactional id.

The choice depends only on which brokers are live, so it needs no agreement. While their copies of the cluster metadata differ,
two brokers may both act as coordinator. That is safe, because the state machine accepts the commands of only one of them.
"""

from __future__ import annotations

from hashlib import blake2b

from loggos.base.table import Table
from loggos.streams.topics.table_rows import BrokerRow


def coordinator_for(name: str, brokers: Table[int, BrokerRow]) -> int | None:
    """Return the id of the broker that coordinates the group or transactional id `name`, or None if no broker is live.

    Rendezvous hashing (Thaler and Ravishankar 1998) ensures that a broker that joins or leaves moves only its own share of the
    names.
    """
    staying = [broker.node for broker in brokers if not broker.is_draining and not broker.is_in_maintenance]
    staying = staying or [broker.node for broker in brokers if not broker.is_draining] or list(brokers.keys())
    data = name.encode()
    return max(staying, key=lambda node: (blake2b(data, digest_size=8, salt=b"%d" % node).digest(), node), default=None)
