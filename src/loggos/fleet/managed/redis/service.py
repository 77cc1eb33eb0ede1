"""Redis as a managed service."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from loggos.fleet.managed.interface import Managed
from loggos.fleet.managed.redis.names import login_variables, namespace_of

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec

REDIS_LEVEL: Final = 7


class _Redis(Managed):
    table = "redis"
    package = "loggos.databases.redis"
    noun = "Redis"
    level = REDIS_LEVEL
    is_database = True
    account_suffix = ".rd"
    needs_majority = True
    is_unprivileged = True
    rotates = True
    has_job_queues = True
    memory_caveat = "Redis may fill half of its memory, and needs the rest while it rewrites its file."
    slow_starts = "the loading of its data, or a copy from the primary"

    def describes(self, spec: WorkloadSpec) -> bool:
        return spec.redis is not None

    def loss(self, present: WorkloadSpec, wanted: WorkloadSpec) -> str:
        if wanted.redis != present.redis or wanted.resources.memory_mib < present.resources.memory_mib:
            return f"change the settings or lower the memory of {present.name}, and so perhaps evict its keys"
        return ""

    def client_variables(self, prefix: str, *, is_only: bool) -> Iterable[str]:
        return login_variables(prefix, url="", user="", password="", authority="", is_only=is_only)  # only the names count

    def znodes(self, name: str) -> str:
        return namespace_of(name)


REDIS: Final = _Redis()
