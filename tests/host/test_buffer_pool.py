"""Memory for bulk data."""

import sys

from loggos.host.buffer_pool import BufferPool, is_page_aligned

MIB = 1 << 20


def test_a_place_is_used_again_only_when_its_last_view_is_gone():
    pages = BufferPool(2 * MIB)
    part = pages.allocate(MIB)[5:9]
    part[:] = b"kept"
    others = [pages.allocate(MIB) for _ in range(3)]  # more than there is
    for other in others:
        other[:] = b"x" * MIB
    assert part == b"kept"
    del part
    assert pages.allocate(MIB)[5:9] == b"kept"


def test_whole_pages_behind_a_head_begin_on_a_page():
    place = BufferPool(2 * MIB).allocate(38 + MIB)
    assert len(place) == 38 + MIB and is_page_aligned(place[38:]) and not is_page_aligned(place)


def test_an_idle_pool_returns_its_free_buffers_and_keeps_those_in_use():
    pages = BufferPool(2 * MIB)
    kept, freed = pages.allocate(MIB), pages.allocate(MIB)
    kept[:4] = freed[:4] = b"data"
    del freed
    pages.release_if_idle()
    assert pages.allocate(MIB)[:4] == b"data"
    pages.release_if_idle()
    pages.release_if_idle()
    assert kept[:4] == b"data"
    if sys.platform == "linux":  # macOS takes the pages only when it needs them
        assert pages.allocate(MIB)[:4] == bytes(4)
