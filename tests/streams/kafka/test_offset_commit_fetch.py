"""How far a group is, while that cannot be determined."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from loggos.protocols.kafka.codec import reader, writer
from loggos.protocols.kafka.errors import Code
from loggos.streams.kafka.offset_commit_fetch import _topic_error


@pytest.mark.parametrize("version", [1, 3, 7])
def test_offset_fetch_repeats_a_group_error_in_every_partition(version: int) -> None:
    asked, body = SimpleNamespace(name="orders", partition_indexes=[0, 1]), bytearray()
    answer = {"topics": [_topic_error(asked, Code.COORDINATOR_LOAD_IN_PROGRESS)], "error_code": Code.COORDINATOR_LOAD_IN_PROGRESS}
    writer("OffsetFetch", "response", version)(body, answer)
    (topic,) = reader("OffsetFetch", "response", version)(memoryview(bytes(body))).topics
    assert [each.error_code for each in topic.partitions] == [Code.COORDINATOR_LOAD_IN_PROGRESS] * 2
