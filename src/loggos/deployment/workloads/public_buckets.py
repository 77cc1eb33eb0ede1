"""The leader's plan that keeps the buckets' public prefixes equal to the workloads' `bucket_public` (docs/decisions/s3.md).

The leader calls `plan` when one of the watched tables has changed, or when the time that it last returned has come. Each command
names the present *epoch*, a counter that every such command increments. So a command that was planned earlier is rejected.
"""

from __future__ import annotations

from typing import Final

from loggos.files.commands import SetPublicPrefixes
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.public_prefixes import PublicPrefixes
from loggos.files.objects.public import encode_prefixes
from loggos.fleet.rules.buckets import CREATOR, is_preview_bucket, publishers
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.fleet.state.tables import FleetTables
from loggos.node.controller import Changed

CHECK_MS: Final = 5_000  # finds a bucket that a user has created again; watching the directories would slow every upload
STEP_MS: Final = 20  # lets a command commit before the next is planned
CHANGES_MAX: Final = 16  # bounds the size of a command


class PublicBuckets:
    """Watches `tables`. These include the tasks, because a task's launch creates its bucket."""

    def __init__(self, fleet: FleetTables, prefixes: PublicPrefixes) -> None:
        self.tables = fleet.tasks, fleet.workloads, fleet.applications
        self._fleet = fleet
        self._prefixes = prefixes
        self._specs: list[WorkloadSpec] = []

    def plan(self, changed: Changed, now_ms: int) -> tuple[list[SetPublicPrefixes], int | None]:
        """Return the next command for the buckets that differ from what the fleet asks for, and when to check again.

        An empty command announces each change by making the epoch odd. A leader ends an odd epoch even if nothing differs, so
        that a former leader's change cannot arrive later.
        """
        has_other_specs = any(changed[1:])  # the first of `tables` has only the tasks
        if has_other_specs or self._specs:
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
        changes = tuple([(bucket, value) for bucket, value in values.items() if value != present.get(bucket)])
        epoch = self._prefixes.epoch()
        is_announced = epoch % 2 == 1
        if changes or is_announced:
            next_changes = changes[:CHANGES_MAX] if is_announced else ()
            return [SetPublicPrefixes(epoch, next_changes)], now_ms + STEP_MS
        due_ms = now_ms + CHECK_MS if self._specs else None
        return [], due_ms
