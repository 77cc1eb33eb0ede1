"""Reads the key `logs` in the table [application] of a fleet file, the TOML file that declares an application.

The key says for how long the application's output is kept (`keep`), and how much space it may take on each node (`size`).
"""

from __future__ import annotations

from typing import Final

from loggos.base.durations import duration
from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import parse_disk, parse_positive_duration
from loggos.fleet.specs.workloads import LogRetention, WorkloadSpec

KEEP_MS_MIN: Final = 1_000
# Output is stored and deleted in segment files. This size holds four, so that deleting one leaves most of the output.
SIZE_MIB_MIN: Final = 8


def read_retention(section: Section) -> LogRetention | None:
    """Return the setting, with 0 for what it leaves to the default, or None if there is none. Raises InputError."""
    if "logs" not in section:
        return None
    if not isinstance(section.values["logs"], dict):
        raise section.error("logs", 'it must be a table, such as { keep = "7d", size = "1GiB" }')
    table = section.table("logs")
    table.check_keys(("keep", "size"))
    retention = LogRetention(table.get("keep", parse_positive_duration, 0), table.get("size", parse_disk, 0))
    if 0 < retention.keep_ms < KEEP_MS_MIN:
        raise table.error("keep", 'is less than a second: write a time such as "7d"')
    if 0 < retention.size_mib < SIZE_MIB_MIN:
        raise table.error("size", f"is less than {SIZE_MIB_MIN}MiB: raise it")
    return retention if retention.keep_ms or retention.size_mib else None


def retention_words(spec: WorkloadSpec) -> str:
    """Return what a specification sets, for `loggos fleet show`."""
    retention = spec.logs or LogRetention()
    words = []
    if retention.keep_ms:
        words.append(f"for {duration(retention.keep_ms)}")
    if retention.size_mib:
        words.append(f"within {retention.size_mib:,} MiB on each node")
    return ", ".join(words)
