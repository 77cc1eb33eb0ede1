"""The frames that a leader sends to its followers."""

import pytest

from loggos.base.errors import PeerError
from loggos.node.wire import HEAD
from loggos.streams.replicas.wire import PartitionId, decode_records
from tests.streams.replicas.kit import TOPIC, Node


class Link:
    """Leads to a follower whose log ends at `end`."""

    window_bytes = 1

    def __init__(self, end):
        self.end = end
        self.frames = []

    def add(self, remote):
        remote.sent = self.end

    def send(self, remote, records):
        remote.sent = records.end
        self.frames.append(records)


@pytest.mark.parametrize("ends", [(0, 0), (0, 1), (1, 0)])
def test_only_followers_at_the_same_offset_share_a_frame(ends):
    node = Node()
    node.links = {2: Link(ends[0]), 3: Link(ends[1])}
    node.set_in_sync(1, 2, 3)
    node.produce()
    node.produce()
    node.partition.feed()

    for link in node.links.values():
        (sent,) = link.frames
        missing = b"".join([batch.records for batch in node.partition.log.recent[link.end :]])
        body = memoryview(b"".join(sent.chunks))[HEAD.size :]
        assert decode_records(body) == (PartitionId((TOPIC, 0), 1), link.end, 0, missing)
    assert (node.links[2].frames[0] is node.links[3].frames[0]) == (ends[0] == ends[1])


def test_a_truncated_frame_of_records_is_rejected():
    with pytest.raises(PeerError, match="too few"):
        decode_records(memoryview(bytes(39)))
