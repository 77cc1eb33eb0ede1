"""The znode through which an agent asks for another major version, and the instances carry that out.

The reasons are in docs/decisions/databases.md.

    CHECKING     every instance checks its machine
    REHEARSING   the primary becomes the *worker*, and upgrades an empty copy of the schema
    STOPPING     the worker pauses Patroni's fail-overs, and stops PostgreSQL
    STOPPED      the other instances stop too
    WORKING      the worker prepares the next generation's data and base backup
    DONE         written in one transaction with that generation; until then, any phase can become FAILED

A revert goes from CHECKING to STOPPED. Its worker is the instance that has kept the earlier data.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import msgspec
from msgspec.structs import replace

UPGRADE_ZNODE: Final = "upgrade"  # below the database's namespace; the worker has an ephemeral child
CHECKING: Final = "checking"
REHEARSING: Final = "rehearsing"
STOPPING: Final = "stopping"
STOPPED: Final = "stopped"
WORKING: Final = "working"
DONE: Final = "done"
FAILED: Final = "failed"
ANSWER_MS: Final = 180_000  # for the instances to check their machines, and to stop


class WayBack(msgspec.Struct, frozen=True):
    """The data of the earlier `version`, which a volume keeps. It has the commits up to `until_ms`."""

    version: int
    volume: int
    until_ms: int


class Upgrade(msgspec.Struct, frozen=True):
    """A database's latest upgrade or revert. The fields are keys of the JSON of `loggos db upgrade`."""

    phase: str = ""
    source: int = 0  # major versions
    target: int = 0
    step: str = ""  # what the worker is doing
    failure: str = ""
    started_ms: int = 0
    paused_ms: int = 0  # when commits ended; 0 together with `resumed_ms` if the length of the pause is unknown
    saved_ms: int = 0  # a time to which a restore gives the last state of `generation`
    resumed_ms: int = 0
    way_back: WayBack | None = None
    generation: int = 0
    next_generation: int = 0
    replicas: int = 0
    volumes: dict[int, int] = {}  # the replica of each volume whose instance must answer
    answered: tuple[int, ...] = ()  # volumes, in this phase
    worker: int = 0  # a volume

    @property
    def is_active(self) -> bool:
        """Whether its outcome is open."""
        return self.phase not in ("", DONE, FAILED)

    @property
    def is_revert(self) -> bool:
        """Whether it goes back to the kept data."""
        return self.target < self.source

    @property
    def silent(self) -> str:
        """Names the replicas that have not answered, or is empty."""
        return " and ".join(f"replica {replica}" for volume, replica in self.volumes.items() if volume not in self.answered)

    def failed(self, reason: str) -> Upgrade:
        """Return it as failed, unless its outcome is decided."""
        return replace(self, phase=FAILED, failure=reason, step="") if self.is_active else self

    def resumed(self, generation: int, now_ms: int) -> Upgrade:
        """Return the record once `generation` accepts commits.

        If that is not the generation that the upgrade has led to, the database was recovered, as from a backup that was taken
        during the pause. Then the length of the pause is unknown.
        """
        expected_generation = self.next_generation if self.phase == DONE else self.generation
        if generation == expected_generation:
            return replace(self, resumed_ms=now_ms)
        return replace(self, paused_ms=0, resumed_ms=now_ms, step="")

    def at(self, now_ms: int) -> Upgrade:
        """Return it as of a time. A request expires, so that it cannot surprise a database that starts much later."""
        if self.phase != CHECKING or now_ms < self.started_ms + ANSWER_MS:
            return self
        advice = "if it has run since before Loggos was upgraded, restart the database with `loggos fleet restart`"
        return self.failed(f"{self.silent or 'the primary'} did not answer: {advice}")

    def within(self, volumes: Collection[int]) -> Upgrade:
        """Return it without its way back unless one of the existing `volumes` has that."""
        return self if self.way_back is None or self.way_back.volume in volumes else replace(self, way_back=None)

    def notice(self, name: str) -> str:
        """Return a sentence if it is running or awaits its confirmation."""
        if self.is_active:
            return f"It is moving from PostgreSQL {self.source} to {self.target}: follow that with `loggos db upgrade {name}`."
        if self.way_back:
            command = f"`loggos db upgrade {name} --confirm`"
            return f"The data of PostgreSQL {self.way_back.version} is kept for --revert, until {command} deletes it."
        return ""
