"""The consensus state that a snapshot stores as JSON in its footer."""

from __future__ import annotations

import base64

import msgspec

from loggos.base.errors import PeerError
from loggos.consensus.codec import decode_membership, encode_membership
from loggos.consensus.types import Membership


class SnapshotMeta(msgspec.Struct, frozen=True):
    """The metadata that is stored with a snapshot: its position in the replicated log, and the cluster's membership there."""

    slot: int
    index: int
    origin_applied: int
    membership: str  # encoded by consensus/codec.py, in base64

    def encode(self) -> bytes:
        """Return the snapshot's metadata, which is its log position and the cluster's membership, as JSON."""
        return msgspec.json.encode(self)

    def decode_membership(self) -> Membership:
        """Return the cluster's voters and learners at the snapshot."""
        return decode_membership(base64.b64decode(self.membership))


def make_meta(slot: int, index: int, origin_applied: int, membership: Membership) -> SnapshotMeta:
    """Build the metadata of a snapshot that was taken at the log slot `slot` and the zxid `index`.

    `origin_applied` is the ballot of the leader whose proposals were being applied at that slot.
    """
    return SnapshotMeta(slot, index, origin_applied, base64.b64encode(encode_membership(membership)).decode())


def decode_meta(data: bytes) -> SnapshotMeta:
    """Decode a snapshot's metadata. Raises PeerError if it is malformed."""
    try:
        return msgspec.json.decode(data, type=SnapshotMeta)
    except msgspec.MsgspecError as error:
        raise PeerError(f"cannot decode the snapshot's metadata: {error}") from None
