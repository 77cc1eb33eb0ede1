"""Frames of records, however the network cuts them."""

from __future__ import annotations

import random

import pytest

from loggos.base.errors import PeerError
from loggos.base.limits import PEER_FRAME_BYTES_MAX
from loggos.node.bulk_frames import REPLICA_READ_BUFFER_BYTES, BulkFrameReader
from loggos.node.wire import HEAD, frame
from loggos.streams.replicas.wire import ReplicaFrame


class Reader:
    def __init__(self) -> None:
        self.came: list[tuple[ReplicaFrame, memoryview]] = []
        self.frames = BulkFrameReader(lambda kind, body: self.came.append((kind, body)), ReplicaFrame)

    def read(self, data: bytes, size_max: int = 1 << 30) -> None:
        """As a socket fills what it is given."""
        while data:
            place = self.frames.get_buffer()
            size = min(len(place), len(data), size_max)
            assert size > 0
            place[:size] = data[:size]
            self.frames.buffer_updated(size)
            data = data[size:]


@pytest.mark.parametrize("seed", range(20))
def test_frames_come_whole_in_any_pieces_and_keep_their_memory(seed: int) -> None:
    draw = random.Random(seed)
    sizes = [draw.choice((0, 1, 8, 100, REPLICA_READ_BUFFER_BYTES - 9, 3 * REPLICA_READ_BUFFER_BYTES + 1)) for _ in range(20)]
    sent = [(draw.choice(list(ReplicaFrame)), draw.randbytes(size)) for size in sizes]
    stream, reader = b"".join([part for kind, body in sent for part in frame(kind, body)]), Reader()
    while stream:
        size = draw.choice((1, 3, 9, 1_000, 100_000))
        reader.read(stream[:size], draw.choice((1, 7, 1 << 20)) if size < 10 else 1 << 20)
        stream = stream[size:]
    assert [(kind, bytes(body)) for kind, body in reader.came] == sent


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (HEAD.pack(4, 0, 1), "of 4 bytes"),
        (HEAD.pack(PEER_FRAME_BYTES_MAX + 1, 0, 1), "the limit is"),
        (HEAD.pack(6, 0, 1) + b"x", "checksum"),
        (b"".join(frame(99, b"x")), "unknown type 99"),  # type: ignore[arg-type]
    ],
)
def test_an_invalid_frame_is_rejected_before_memory_is_allocated(data: bytes, why: str) -> None:
    for size_max in (1, 100):
        with pytest.raises(PeerError, match=why):
            Reader().read(data, size_max)
