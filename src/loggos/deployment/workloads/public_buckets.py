"""Plans the commands that keep the publicly readable key prefixes of S3 buckets equal to the workloads' setting `bucket_public`.

The leader calls `plan` when one of the watched tables has changed, or when the time that `plan` last returned has come. Each
command names the present *epoch*, a counter that every such command increments. So a command that was planned from an earlier
state is rejected.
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

# This periodic check finds a bucket that a user has created again. Watching the directories instead would slow every upload.
CHECK_MS: Final = 5_000
STEP_MS: Final = 20  # lets a command commit before the next is planned
CHANGES_MAX: Final = 16  # bounds the size of a command


class PublicBuckets:
    """The planner. The leader watches its `tables`, which include the tasks because a task's launch creates its bucket."""

    def __init__(self, fleet: FleetTables, prefixes: PublicPrefixes) -> None:
        self.tables = fleet.tasks, fleet.workloads, fleet.applications
        self._fleet = fleet
        self._prefixes = prefixes
        self._specs: list[WorkloadSpec] = []

    def plan(self, changed: Changed, now_ms: int) -> tuple[list[SetPublicPrefixes], int | None]:
        """Return the next command for the buckets that differ from what the fleet asks for, and when to check again.

        A change takes two commands. An empty one announces it by making the epoch odd, and the next one carries the change. A
        leader that finds an odd epoch sends a command even if nothing differs. That moves the epoch on, so a change that a former
        leader has planned is rejected if it arrives late. `changed` has the changed keys of each of `tables`.
        """
        # Only a change of workloads or applications can add a specification with public prefixes. `changed[0]` is about tasks.
        has_other_specs = any(changed[1:])
        if has_other_specs or self._specs:
            self._specs = publishers(self._fleet)
        wanted: dict[str, list[str]] = {}
        present: dict[str, bytes] = {}
        for spec in self._specs:
            if (directory := self._prefixes.directory(spec.bucket)) is None:
                continue
            is_own = stored.xattr(directory, CREATOR) == f"{spec.application} {spec.bucket}".encode()
            # A preview, the temporary copy of an application for a branch, is deployed without a grant on its bucket's path. So
            # it may publish that bucket only if the attribute CREATOR shows that the bucket was created for it.
            if is_own or not is_preview_bucket(spec.application, spec.bucket):
                wanted.setdefault(spec.bucket, []).extend(spec.bucket_public)
                present[spec.bucket] = stored.xattr(directory, stored.PUBLIC)
        # A bucket that is public but is not wanted gets the value b"", which makes it private.
        values = {bucket: encode_prefixes(bucket, wanted.get(bucket, ())) for bucket in (*self._prefixes.buckets(), *wanted)}
        changes = tuple([(bucket, value) for bucket, value in values.items() if value != present.get(bucket)])
        epoch = self._prefixes.epoch()
        is_announced = epoch % 2 == 1
        if changes or is_announced:
            next_changes = changes[:CHANGES_MAX] if is_announced else ()
            return [SetPublicPrefixes(epoch, next_changes)], now_ms + STEP_MS
        due_ms = now_ms + CHECK_MS if self._specs else None
        return [], due_ms
