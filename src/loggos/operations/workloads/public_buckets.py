"""The leader's plan that keeps the buckets' public prefixes equal to the workloads' `bucket_public` (docs/decisions/0087)."""

from __future__ import annotations

from typing import Final

from loggos.files.commands import SetPublicPrefixes
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.public_prefixes import PublicPrefixes
from loggos.files.objects.public import encode_prefixes
from loggos.fleet.buckets import CREATOR, is_preview_bucket, publishers
from loggos.fleet.tables import FleetTables
from loggos.fleet.workloads import WorkloadSpec
from loggos.node.controller import Changed

CHECK_MS: Final = 5_000  # finds a bucket that a user has created again; watching the directories would slow every upload
IDLE_CHECK_MS: Final = 60_000  # while nothing is public; undoes a late command of a former leader


class PublicBuckets:
    """Watches `tables`. These include the tasks, because a task's launch creates its bucket."""

    def __init__(self, fleet: FleetTables, prefixes: PublicPrefixes) -> None:
        self.tables = fleet.tasks, fleet.workloads, fleet.applications
        self._fleet = fleet
        self._prefixes = prefixes
        self._specs: list[WorkloadSpec] = []

    def plan(self, changed: Changed, now_ms: int) -> tuple[list[SetPublicPrefixes], int]:
        """Return a command for each bucket that differs from what the fleet asks for, and when to check again."""
        if any(changed[1:]) or self._specs:
            self._specs = publishers(self._fleet)
        wanted: dict[str, list[str]] = {}
        present: dict[str, bytes] = {}
        for spec in self._specs:
            if (directory := self._prefixes.directory(spec.bucket)) is None:
                continue
            is_own = stored.xattr(directory, CREATOR) == f"{spec.application} {spec.bucket}".encode()
            if is_own or not is_preview_bucket(spec.application, spec.bucket):  # whose user needed no grant on this path
                wanted.setdefault(spec.bucket, []).extend(spec.bucket_public)
                present[spec.bucket] = stored.xattr(directory, stored.PUBLIC)
        values = {bucket: encode_prefixes(bucket, wanted.get(bucket, ())) for bucket in (*self._prefixes.buckets(), *wanted)}
        commands = [SetPublicPrefixes(bucket, value) for bucket, value in values.items() if value != present.get(bucket)]
        return commands, now_ms + (CHECK_MS if self._specs else IDLE_CHECK_MS)
