"""Whether a stored backup is complete, or lacks the latest data of some database or volume.

Commands, alerts and the web console all use `Outcome`, so they agree on a backup, whether a user or a schedule has taken it.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

# Splits joined warnings. A warning may itself contain "; ", but each begins with the words "the backup".
_BETWEEN_WARNINGS: Final = re.compile(r"; (?=the backup )")


class Outcome(NamedTuple):
    """A stored backup with its `size` in bytes. `warnings` name the databases and volumes whose latest data it lacks.

    `left_out` names all that it lacks, also what a complete backup does (omissions.py).
    """

    name: str
    size: int
    warnings: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()

    @classmethod
    def from_warning(cls, name: str, size: int, warning: str, left_out: tuple[str, ...] = ()) -> Outcome:
        """Return the outcome for warnings that were joined into one line, which is the form in which the cluster records them."""
        return cls(name, size, tuple(_BETWEEN_WARNINGS.split(warning)) if warning else (), left_out)

    @property
    def warning(self) -> str:
        """All warnings on one line, or "" if the backup is complete."""
        return "; ".join(self.warnings)

    @property
    def is_complete(self) -> bool:
        """Whether the backup has the latest data of every database and volume."""
        return not self.warnings
