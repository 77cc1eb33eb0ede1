"""The cases of ../test_lagging.py that need a scripted Raft cluster."""

from __future__ import annotations

import pytest

from loggos.base.ids import NO_NODE
from loggos.base.limits import ELECTION_JITTER_MS, ELECTION_TIMEOUT_MS, HEARTBEAT_MS
from loggos.consensus.read_index import REFUSED
from tests.consensus.raft.script import Script
from tests.consensus.test_lagging import write_steadily


def test_a_learner_that_falls_further_behind_is_not_promoted() -> None:
    script = Script(learners=[4])
    script.write(1, b"missed")
    script.replicate(1, to=[2, 3])  # from here on the learner gets one entry per round trip
    write_steadily(script, 1_000, distant=4)
    assert not script.change(1, [1, 2, 3, 4])


@pytest.mark.parametrize("obstacle", ["wiped", "writing its vote"])
def test_a_node_that_cannot_campaign_gives_up_a_silent_leader(obstacle: str) -> None:
    script = Script()
    if obstacle == "wiped":
        script.crash(3)
        script.wipe(3, 77)
    else:
        script.stall_disk(3)
        assert script.campaign(1, term=2, asking=[2, 3])
    script.replicate(1, to=[2, 3])
    assert script[3].engine.status().leader == 1
    script.isolate(3)
    context = script.request_read(script[3])
    script.run(ELECTION_TIMEOUT_MS + ELECTION_JITTER_MS)
    assert script[3].engine.status().leader == NO_NODE
    assert script[3].reads == [(context, REFUSED)]
    script.isolate(3, cut=False)
    script.run(HEARTBEAT_MS)
    assert script[3].engine.status().leader == 1
