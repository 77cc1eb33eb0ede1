"""What crosses the socket comes back as it was, and what is no frame is said to be none."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from loggos.base.errors import InternalError, PeerError
from loggos.base.ids import Index, Stamps
from loggos.node.feature_levels import NEWEST_LEVEL
from loggos.node.remote import codec
from loggos.node.remote.codec import BatchItem, ItemKind, decode_batch, encode_batch_head, encode_item
from loggos.node.remote.mirror import StateMachineMirror
from tests.node.kit import Echo

items = st.builds(
    BatchItem,
    st.sampled_from(ItemKind),
    st.integers(0, 2**32 - 1),
    st.integers(0, 255),
    st.integers(0, 255),
    st.integers(0, 2**62).map(Index),
    st.integers(0, 2**32 - 1),
    st.binary(max_size=50),
    st.binary(max_size=50),
)


@given(st.lists(items, max_size=5), st.integers(0, 2**62), st.booleans())
def test_a_batch_comes_back(sent: list[BatchItem], clock: int, is_done: bool) -> None:
    body = encode_batch_head(Stamps(clock, clock + 1, NEWEST_LEVEL), Index(9), is_done) + b"".join(
        bytes(part) for item in sent for part in encode_item(item)
    )
    batch = decode_batch(body)
    assert (batch.stamps, batch.applied, batch.is_done, batch.items) == (Stamps(clock, clock + 1, NEWEST_LEVEL), 9, is_done, sent)


@given(st.binary(max_size=200))
def test_any_bytes_are_a_batch_or_a_peer_error(body: bytes) -> None:
    try:
        batch = decode_batch(body)
    except PeerError:
        return
    size = codec.BATCH_HEAD.size + sum(codec.ITEM_HEAD.size + len(i.command) + len(i.outcome) for i in batch.items)
    assert size == len(body)


@given(st.binary(max_size=30))
def test_an_event_that_cannot_be_read_ends_the_copy(event: bytes) -> None:
    """Else it would differ from the cluster's in silence."""
    copy = Echo()
    with pytest.raises(InternalError, match="cannot decode an event for state machine 8 at index 5"):
        StateMachineMirror(copy).handle_event(Index(5), Stamps(1, 1, NEWEST_LEVEL), event)
    assert copy.received == []
