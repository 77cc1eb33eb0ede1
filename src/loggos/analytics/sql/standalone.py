"""The sources of a query in a process that has no client of the cluster, such as `loggos sql`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from loggos.analytics.sql.sources import Sources

if TYPE_CHECKING:
    from loggos.analytics.decoding.schema_store import SchemaOptions
    from loggos.client.cluster import Cluster
    from loggos.security.profile import Profile


def standalone_sources(
    cluster: str,
    profile: Profile | None,
    brokers: Callable[[], str] | None = None,
    *,
    kafka_settings: Mapping[str, Any] | None = None,
    schema_options: SchemaOptions | None = None,
) -> Sources:
    """Return sources that open a ZooKeeper session of their own when a statement needs one."""

    def open_client() -> Cluster:
        from loggos.client.cluster import connect  # Most queries do without it, and start sooner.

        return connect(cluster, profile=profile or False)

    return Sources(cluster, profile, brokers, connect=open_client, kafka_settings=kafka_settings, schema_options=schema_options)
