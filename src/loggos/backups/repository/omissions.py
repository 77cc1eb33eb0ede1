"""Names all that a backup leaves out. Every command and page that calls a backup complete shows this list with it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from loggos.backups.repository.manifest import Manifest

ALL_WORKLOADS: Final = "*"  # in `Manifest.unsaved`
# A location's status has several such lists, and every renewal of its lease writes it to the log.
RECORDED_MAX: Final = 12
RECORDED_CHARS_MAX: Final = 200
_IN_NO_BACKUP: Final = ("logs", "the history of metrics", "the nodes' configuration and private keys")


def left_out(manifest: Manifest) -> tuple[str, ...]:
    """Return a phrase for each thing that a backup lacks, the gravest first."""
    phrases = []
    for name in sorted(manifest.unsaved):
        phrases.append(f"the latest data of {'databases and volumes' if name == ALL_WORKLOADS else name} (not saved)")
    if manifest.is_secured and not manifest.sealing_keys:
        phrases.append("the secrets (it lacks their key)")
    if manifest.omitted_volumes is None:
        phrases.append("every volume that did not set `backup` (Loggos 0.24.0 or earlier took it, and did not list them)")
    return (*phrases, *_of_volumes(manifest.omitted_volumes or {}), *_IN_NO_BACKUP)


def _of_volumes(reasons: Mapping[str, str]) -> list[str]:
    labels: dict[str, list[str]] = {}
    for label, reason in reasons.items():
        labels.setdefault(reason, []).append(label)
    return [f"the volume{'s' if len(names) > 1 else ''} {', '.join(names)} ({reason})" for reason, names in labels.items()]


def abridged(phrases: Sequence[str]) -> tuple[str, ...]:
    """Return a list that is short enough for the cluster's record. If anything was cut, it says where the whole list is."""
    kept = [each if len(each) <= RECORDED_CHARS_MAX else each[: RECORDED_CHARS_MAX - 1] + "…" for each in phrases[:RECORDED_MAX]]
    return tuple(kept) if kept == list(phrases) else (*kept[: RECORDED_MAX - 1], "more, which `loggos backup ls` lists")


def left_out_words(phrases: Sequence[str]) -> str:
    """Return the list on one line. No backup has an empty one, so that stands for a list that was not recorded."""
    return "; ".join(phrases) or "unknown here: see `loggos backup ls`"
