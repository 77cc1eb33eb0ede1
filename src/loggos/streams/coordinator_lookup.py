"""Which broker speaks for a group or a transactional id. It follows from who is live, so nothing has to be agreed on.

While two copies of the log differ, two brokers may take themselves for it; the rules on the log take the word of one.
"""

from __future__ import annotations

from hashlib import blake2b

from loggos.base.table import Table
from loggos.streams.topics.records import BrokerRow


def coordinator_for(name: str, brokers: Table[int, BrokerRow]) -> int | None:
    """The node; None: no broker is live. A broker that comes or goes moves only its own share of the names (rendezvous hashing,
    Thaler and Ravishankar 1998)."""
    staying = [broker.node for broker in brokers if not broker.is_draining] or list(brokers.keys())
    data = name.encode()
    return max(staying, key=lambda node: (blake2b(data, digest_size=8, salt=b"%d" % node).digest(), node), default=None)
