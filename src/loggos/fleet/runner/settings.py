"""What a runner is started with."""

from __future__ import annotations

import json
import sys
from dataclasses import asdict, dataclass
from typing import Final

PORTS: Final = (12_000, 19_999)  # test clusters start at 20,000, and Linux's ephemeral range at 32,768


@dataclass(frozen=True, slots=True)
class RunnerSettings:
    """The settings of one runner. Paths are absolute."""

    directory: str
    hidden: tuple[str, ...] = ()  # tasks cannot read the files below these
    ports: tuple[int, int] = PORTS  # the first and the last that tasks are given
    owner_pid: int = 0  # the runner shuts down when this process ends
    may_use_cgroups: bool = True
    is_detached: bool = False  # started on demand: it forks first, and without an owner it exits when nothing uses it

    def command(self) -> list[str]:
        """Return the command line of the runner."""
        return [sys.executable, "-P", "-X", "utf8", "-m", "loggos.fleet.runner", json.dumps(asdict(self))]
