"""A process that proposed a command through the socket hears what became of it, whatever others propose."""

from __future__ import annotations

import asyncio
from typing import Any

from loggos.base.interfaces import Priority
from loggos.base.state_machine import EXPIRED
from tests.node.kit import LEDGER, MemberCluster, connect, in_simulation
from tests.waiting import until


def test_a_node_that_proposed_a_command_is_informed_what_became_of_it() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        cluster.serves = [LEDGER]
        cluster.start()
        await cluster.until_led()
        await cluster.propose(1, b"first=1")
        log, copy, watcher = await connect(cluster.nodes[1])
        other, _, _ = await connect(cluster.nodes[1])
        await until(lambda: copy.totals)
        reported: list[tuple[str, list[int] | None]] = []

        def send_request(name: str, **how: Any) -> None:
            def answer(outcome: Any) -> None:
                assert outcome is None or outcome.codes == [EXPIRED] or watcher.commands[-1] == f"{name}=1".encode()
                reported.append((name, outcome and outcome.codes))

            log.propose(LEDGER, f"{name}=1".encode(), answer, **how)

        def work() -> None:
            other.propose(LEDGER, b"a=1")  # the same words, and not ours
            send_request("a")
            send_request("late", until_ms=1)
            send_request("urgent", priority=Priority.MEMBERS)

        await cluster.site.on(1, work)
        await until(lambda: len(reported) == 3)
        assert sorted(reported) == [("a", [0]), ("late", [EXPIRED]), ("urgent", [0])]
        assert copy.totals == {"first": 1, "a": 2, "urgent": 1}
        await cluster.stop(2, 3)
        await cluster.site.on(1, lambda: send_request("lost"))
        await asyncio.sleep(0.1)
        assert len(reported) == 3
        await cluster.site.on(1, lambda: log._stream.abort())  # type: ignore[union-attr]
        await until(lambda: len(reported) == 4)
        assert reported[3] == ("lost", None)

    in_simulation(scenario)
