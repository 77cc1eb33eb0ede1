"""The names of Apache Kafka's internal topics. No ordinary topic may take one, because tools would read it and find nothing."""

from __future__ import annotations

from typing import Final

from loggos.security.log_topics import LOG_TOPIC_PREFIX

OFFSETS_TOPIC: Final = "__consumer_offsets"
METADATA_TOPIC: Final = "__cluster_metadata"

_ADVICE: Final = {
    OFFSETS_TOPIC: "the brokers create it when a client first reads it, once all nodes run release 0.11 or later",
    METADATA_TOPIC: "to see the cluster's metadata, use `loggos status` and `loggos topic ls`",
    "__transaction_state": "to see transactions, use kafka-transactions.sh or ListTransactions",
    "__share_group_state": "share groups are not supported",
}


def reserved_name_error(name: str) -> str:
    """Return why a client cannot create a topic with this name, or "" if the name is not reserved."""
    if name.startswith(LOG_TOPIC_PREFIX):
        return f"names that begin with {LOG_TOPIC_PREFIX} are reserved: the nodes create such a topic for an application's logs"
    return f"the name {name} is reserved for an internal topic of Kafka: {_ADVICE[name]}" if name in _ADVICE else ""
