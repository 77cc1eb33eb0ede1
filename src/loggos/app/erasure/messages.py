"""The steps of an erasure, the messages that carry them between nodes, and its result.

The messages travel beside the replicated log, so that a key is never written to it.
"""

from __future__ import annotations

from typing import Final

import msgspec

from loggos.app.backup.state_machine import BACKUPS

CHANNEL: Final = BACKUPS  # messages are addressed to a state machine, and both processes of every node follow this one


class Remnant(msgspec.Struct, frozen=True):
    """Something that an erasure has left behind. With `is_on_nodes`, a node's data directory may still hold the erased data."""

    kind: str
    message: str
    is_on_nodes: bool = True


class Erasure(msgspec.Struct, frozen=True):
    """The result of an erasure. It is complete if nothing in `remains` is on the nodes.

    `partitions` are those whose leader held a value of the key. `deleted` are the paths that were removed from the trash, and
    `repacked_blocks` counts the blocks that were replaced because they held deleted bytes.
    """

    is_complete: bool
    remains: tuple[Remnant, ...]
    partitions: tuple[int, ...] = ()
    deleted: tuple[str, ...] = ()
    repacked_blocks: int = 0


class Step(msgspec.Struct, frozen=True, tag=True):
    """The base class of what a node is asked to do. Every step is safe to repeat."""


class WriteTombstones(Step, frozen=True):
    """Delete the key in those of the partitions that the node leads."""

    topic: bytes
    key: bytes
    partitions: tuple[int, ...]

    def __repr__(self) -> str:
        return f"WriteTombstones({self.topic.hex()})"


class RemoveValues(Step, frozen=True):
    """Remove the key's values from the node's disk. `ends` has the offset of each partition before which they are deleted."""

    topic: bytes
    key: bytes
    ends: dict[int, int]

    def __repr__(self) -> str:
        return f"RemoveValues({self.topic.hex()})"


class DeleteFromTrash(Step, frozen=True):
    """Delete the copies of a path in all trash directories. With `is_dry_run`, only list them."""

    path: str
    is_dry_run: bool


class ClosePacks(Step, frozen=True):
    """Finish writing the blocks that may hold deleted bytes."""


class FindBlocks(Step, frozen=True):
    """List the node's blocks that hold bytes which no file uses."""


class Repack(Step, frozen=True):
    """Move all files out of these blocks."""

    blocks: tuple[int, ...]


class DeleteBlocks(Step, frozen=True):
    """Wait until the node has deleted the replicas that the cluster does not need."""


class Request(msgspec.Struct, frozen=True, tag="erase"):
    """Asks a node to carry out a step. It is sent again and again, with the same `id`, until the step is done."""

    id: int
    step: WriteTombstones | RemoveValues | DeleteFromTrash | ClosePacks | FindBlocks | Repack | DeleteBlocks


class StepResult(msgspec.Struct, frozen=True):
    """What a step has found or done on one node. `refusal` says why the erasure must stop; nothing was changed then."""

    remains: tuple[Remnant, ...] = ()
    refusal: str = ""
    ends: dict[int, int] = {}
    partitions: tuple[int, ...] = ()
    paths: tuple[str, ...] = ()
    blocks: tuple[int, ...] = ()


class Reply(msgspec.Struct, frozen=True, tag="erased"):
    """Answers a `Request`. `result` is None while the node is working on it."""

    id: int
    result: StepResult | None


_DECODER: Final[msgspec.msgpack.Decoder[Request | Reply]] = msgspec.msgpack.Decoder(Request | Reply)


def decode(message: bytes) -> Request | Reply | None:
    """Return the decoded message, or None if this release does not know it."""
    try:
        return _DECODER.decode(message)
    except msgspec.MsgspecError:
        return None
