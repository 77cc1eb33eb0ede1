"""A process that proposed a command through the socket hears what became of it, whatever others propose."""

from __future__ import annotations

import asyncio
from typing import Any

from loggos.base.interfaces import Priority
from loggos.base.state_machine import EXPIRED
from tests.node.kit import LEDGER, Cell, connect, in_simulation, until


def test_who_proposed_a_command_is_told_what_became_of_it() -> None:
    async def scenario(cell: Cell) -> None:
        cell.serves = [LEDGER]
        cell.start()
        await cell.until_led()
        await cell.propose(1, b"first=1")
        log, copy, watcher = await connect(cell.nodes[1])
        other, _, _ = await connect(cell.nodes[1])
        await until(lambda: copy.totals)
        told: list[tuple[str, list[int] | None]] = []

        def ask(name: str, **how: Any) -> None:
            def answer(outcome: Any) -> None:
                assert outcome is None or outcome.codes == [EXPIRED] or watcher.commands[-1] == f"{name}=1".encode()
                told.append((name, outcome and outcome.codes))

            log.propose(LEDGER, f"{name}=1".encode(), answer, **how)

        def work() -> None:
            other.propose(LEDGER, b"a=1")  # the same words, and not ours
            ask("a")
            ask("late", until_ms=1)
            ask("urgent", priority=Priority.MEMBERS)

        await cell.site.on(1, work)
        await until(lambda: len(told) == 3)
        assert sorted(told) == [("a", [0]), ("late", [EXPIRED]), ("urgent", [0])]
        assert copy.totals == {"first": 1, "a": 2, "urgent": 1}
        await cell.stop(2, 3)
        await cell.site.on(1, lambda: ask("lost"))
        await asyncio.sleep(0.1)
        assert len(told) == 3
        await cell.site.on(1, lambda: log._stream.abort())  # type: ignore[union-attr]
        await until(lambda: len(told) == 4)
        assert told[3] == ("lost", None)

    in_simulation(scenario)
