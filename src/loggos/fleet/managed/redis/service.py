"""The traits of Redis as a managed service, which is one that Loggos itself operates.

The rest of Loggos reads these traits instead of testing for Redis. A `spec` is the specification of one Redis, and `present` and
`wanted` are that specification before and after a change.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from loggos.fleet.managed.interface import Managed
from loggos.fleet.managed.redis.names import DRAINING, archive_bucket, login_variables, namespace_of

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec


class _Redis(Managed):
    table = "redis"  # the table that declares a Redis in the user's fleet file
    noun = "Redis"
    is_database = True
    account_suffix = ".rd"  # ends the name of its operating system account
    needs_majority = True  # The launchers elect the primary by majority.
    stopping_text = DRAINING
    is_unprivileged = True
    rotates = True  # Its passwords can be rotated.
    rotates_internal = False
    has_job_queues = True  # Its clients can be autoscaled by the lengths of its queues.
    memory_caveat = "Redis may fill half of its memory, and needs the rest while it rewrites its file."
    slow_starts = "the loading of its data, or a copy from the primary"

    def describes(self, spec: WorkloadSpec) -> bool:
        return spec.redis is not None

    def loss(self, present: WorkloadSpec, wanted: WorkloadSpec) -> str:
        """Return how a change could delete data, or "". The words complete the error "user NAME may not ..."."""
        if wanted.redis != present.redis or wanted.resources.memory_mib < present.resources.memory_mib:
            return f"change the settings or lower the memory of {present.name}, and so perhaps evict its keys"
        return ""

    def client_variables(self, prefix: str, *, is_only: bool) -> Iterable[str]:
        """Return the names of the environment variables that a client of this Redis gets."""
        return login_variables(prefix, url="", user="", password="", authority="", is_only=is_only)  # only the names count

    def write_archive(self, name: str) -> str:
        """Return the bucket to which the primary copies its append-only file."""
        return archive_bucket(name)

    def znodes(self, name: str) -> str:
        """Return the znode below which the replicas may write."""
        return namespace_of(name)


REDIS: Final = _Redis()
