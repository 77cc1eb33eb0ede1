"""The verdict on a stored backup. Every command, problem and page takes it from here, however the backup was taken."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

_BETWEEN_WARNINGS: Final = re.compile(r"; (?=the backup )")  # Each warning of a manifest begins with these words.


class Outcome(NamedTuple):
    """A stored backup. `warnings` name the databases and volumes whose latest data it lacks."""

    name: str
    size: int
    warnings: tuple[str, ...] = ()

    @classmethod
    def from_warning(cls, name: str, size: int, warning: str) -> Outcome:
        """Return the outcome whose `warning` a location's status has recorded."""
        return cls(name, size, tuple(_BETWEEN_WARNINGS.split(warning)) if warning else ())

    @property
    def warning(self) -> str:
        """All warnings on one line, or "" if the backup is complete."""
        return "; ".join(self.warnings)

    @property
    def is_complete(self) -> bool:
        """Whether the backup has the latest data of every database and volume."""
        return not self.warnings
