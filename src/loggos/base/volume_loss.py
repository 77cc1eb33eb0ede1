"""The words in which nodes and clients name the volumes that would be lost with a node."""

from __future__ import annotations

from collections.abc import Sequence


def describe_volumes(labels: Sequence[str]) -> str:
    """Return the names of volumes as a phrase, or ""."""
    noun = "volumes" if len(labels) > 1 else "volume"
    return f"the {noun} {', '.join(labels)}" if labels else ""


def volume_obstacle(node: int, labels: Sequence[str]) -> str:
    """Return why a node that has these volumes is not removed unasked."""
    advice = f"once it is drained or down, give that data up with `loggos volume rm --node {node} --start-empty`"
    return f"removing node {node} would lose {describe_volumes(labels)}: {advice}, or remove it with --accept-loss"
