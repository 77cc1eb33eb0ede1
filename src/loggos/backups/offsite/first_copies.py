"""Has a new volume copied as soon as its replica is ready, so that it does not wait for the next scheduled backup.

This is no backup of its own, which would count among those that a schedule keeps, and push out an older one. The copy leaves the
site with the other changes of Loggos files.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from loggos.base.errors import LoggosError
from loggos.fleet.machine.volume_copies import COPY_S
from loggos.fleet.volumes.endpoints import VOLUME_COPY

if TYPE_CHECKING:
    from loggos.node.config import NodeConfig

logger = logging.getLogger("loggos.backups.offsite")

RETRY_S: Final = 60.0  # doubles with each attempt, since an attempt may read a large volume and pause its replica
_DOUBLINGS_MAX: Final = 8


def copy_volumes(config: NodeConfig, workload: str) -> None:
    """Have the volumes of a service copied into Loggos files, in this node's name. Raises LoggosError."""
    from loggos.backups.capture.preparation import node_fleet_client

    with node_fleet_client(config) as fleet:
        fleet.send(VOLUME_COPY(workload), timeout_s=COPY_S + 30)


class FirstCopies:
    """Calls `copy` in a thread, for one service at a time."""

    def __init__(self, copy: Callable[[str], None], clock: Callable[[], float] = time.monotonic) -> None:
        self._copy = copy
        self._clock = clock
        self._attempts: dict[str, tuple[int, float]] = {}  # by service: their number, and when the next is due
        self.thread: threading.Thread | None = None

    def tick(self, uncopied: Sequence[str]) -> None:
        """Begin a copy for one of the services that have a volume without any, unless a copy is under way."""
        if self.thread is not None and self.thread.is_alive():
            return
        self._attempts = {name: self._attempts.get(name, (0, 0.0)) for name in uncopied}
        for name, (count, due_s) in self._attempts.items():
            if due_s <= self._clock():
                self._attempts[name] = (count + 1, self._clock() + RETRY_S * 2 ** min(count, _DOUBLINGS_MAX))
                self.thread = threading.Thread(target=self._try_copying, args=(name,), name="first-copy", daemon=True)
                self.thread.start()
                return

    def _try_copying(self, workload: str) -> None:
        try:
            self._copy(workload)
        except LoggosError as error:  # `loggos backup` shows the volume without a copy, and the next backup says why
            logger.warning("a volume's first copy failed", {"workload": workload, "reason": str(error)})
