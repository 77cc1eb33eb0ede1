"""The failure detector of a leader, on a log that the test controls."""

from __future__ import annotations

from types import SimpleNamespace

from loggos.base.errors import OverloadedError
from loggos.base.ids import NO_NODE, Index, Stamps
from loggos.base.limits import HEARTBEAT_MS
from loggos.node.registrations.failure_detector import FENCES_PER_TICK_MAX, FailureDetector
from loggos.node.registrations.state_machine import Fence, FenceReason, MembersStateMachine, Register

INCARNATION = 7


class Leader:
    """The log and the clock of node 1, which leads. Proposals are recorded, and not applied."""

    def __init__(self) -> None:
        self.leader = 1
        self.cluster_ms = 0
        self.index = 0
        self.is_overloaded = False
        self.proposed: list[bytes] = []
        self.machine = MembersStateMachine()
        env = SimpleNamespace(clock=SimpleNamespace(monotonic=lambda: self.cluster_ms / 1000))
        self.detector = FailureDetector(env, self, self.machine, 1)
        self.detector.leader_changed(1, True)

    def subscribe(self, machine, listener) -> None: ...

    def propose(self, machine, command, priority) -> None:
        if self.is_overloaded:
            raise OverloadedError("too many proposals")
        self.proposed.append(command)

    def apply(self, command) -> None:
        self.index += 1
        assert self.machine.apply(Index(self.index), Stamps(0, self.cluster_ms, 6), command.encoded(), True).is_done
        self.detector.batch_done(Index(self.index))

    def register(self, kind: str = "data", timeout_ms: int = 6_000) -> Fence:
        """Register a process, and return the command that fences it for silence."""
        self.apply(Register(1, kind, INCARNATION, timeout_ms, 0, None, (), 0))
        return Fence(1, kind, self.index, FenceReason.SILENT)

    def advance(self, duration_ms: int) -> None:
        for _ in range(duration_ms // HEARTBEAT_MS):
            self.cluster_ms += HEARTBEAT_MS
            self.detector.tick(self.cluster_ms / 1000)


def test_a_process_counts_as_fenced_only_in_its_own_incarnation_and_while_there_is_a_leader() -> None:
    node = Leader()
    assert not node.detector.is_fenced("data", INCARNATION), "it has not registered yet"
    fence = node.register()
    assert not node.detector.is_fenced("data", INCARNATION)
    node.apply(fence)
    assert node.detector.is_fenced("data", INCARNATION)
    assert not node.detector.is_fenced("data", INCARNATION + 1)
    node.leader = NO_NODE
    assert not node.detector.is_fenced("data", INCARNATION)


def test_a_short_lease_that_begins_just_after_a_check_expires_on_time() -> None:
    node = Leader()
    node.register()
    node.advance(HEARTBEAT_MS)
    fence = node.register("agent", timeout_ms=200)
    node.advance(200)
    assert node.proposed == []
    node.advance(150)
    assert node.proposed == [fence.encoded()]


def test_processes_that_are_already_fenced_do_not_delay_the_fence_of_another() -> None:
    node = Leader()
    for number in range(10 * FENCES_PER_TICK_MAX):
        node.apply(node.register(f"fenced-{number}", timeout_ms=200))
    fence = node.register(timeout_ms=200)
    node.advance(350)
    assert node.proposed == [fence.encoded()]


def test_after_a_snapshot_the_leader_grants_full_leases_and_repeats_its_fences() -> None:
    node = Leader()
    fence = node.register(timeout_ms=500)
    node.advance(700)
    assert node.proposed == [fence.encoded()]
    node.detector.restored()
    node.advance(500)
    assert node.proposed == [fence.encoded()]
    node.advance(200)
    assert node.proposed == [fence.encoded()] * 2


def test_a_fence_that_an_overloaded_log_rejects_is_proposed_at_the_next_tick() -> None:
    node = Leader()
    epoch = node.register().epoch
    node.is_overloaded = True
    node.detector.process_exited("data", INCARNATION)
    node.is_overloaded = False
    node.advance(HEARTBEAT_MS)
    assert node.proposed == [Fence(1, "data", epoch, FenceReason.ENDED).encoded()]


def test_a_stopped_detector_fences_nothing() -> None:
    node = Leader()
    node.register(timeout_ms=200)
    node.detector.stop()
    node.advance(1_000)
    assert node.proposed == []
