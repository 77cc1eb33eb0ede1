"""The fault injector, which Jepsen calls a nemesis: it draws a schedule of faults from a seed, injects them, and ends them.

- A schedule is data: steps of (time, action, arguments), all drawn in advance, each with its own duration. So a step can be
  dropped without affecting the others, and a failing schedule can be minimized (`shrink`).
- All faults are recoverable. Storage is damaged or wiped on at most a minority of the voters at a time, until
  `HostRecovery.is_recovered` reports them repaired. Crashes, power cuts, pauses and partitions may hit all voters.
- A lost or misdirected write is recoverable only if the node writes more after it, because a missing last batch is
  indistinguishable from one that was never written. So such a host gets no other fault until it has written more. Then it is
  restarted, and detects the damage.
- A step is skipped if its host is down. A step's fault is undone when its time is up, or by `heal`.

The faults are modelled on those of FoundationDB's and TigerBeetle's simulators and of Jepsen.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol

from loggos.sim.environment.hosts import SimEnvironment, SimHost
from loggos.sim.environment.network import SimNetwork
from loggos.sim.environment.trace import RandomStream

Args = dict[str, Any]
Arguments = Callable[[RandomStream, list[str], list[str]], Args]  # draws an action's arguments from the voters and other hosts
_DAMAGE_POLL_S: Final = 1.0  # how often to check whether enough writes have followed a lost or misdirected one
_WRITES_AFTER_DAMAGE_MIN: Final = 10  # the journal writes that must follow a lost or misdirected one
DAMAGING: Final = ("wipe", "rot", "misdirect", "lose_write")
DEFAULT_WEIGHTS: Final[dict[str, float]] = {
    "crash": 3, "power_cut": 3, "power_cut_all": 1, "wipe": 0.5, "pause": 3, "stall": 3,
    "clock_jump": 1.5, "clock_drift": 1, "rot": 0.7, "misdirect": 0.3, "lose_write": 0.3, "sync_error": 1, "write_error": 0.5,
    "slow_disk": 2, "hang_disk": 1.5, "full_disk": 1, "isolate": 3, "halves": 2, "ring": 1, "one_way": 2, "swizzle": 2,
    "lossy_link": 2, "slow_link": 2, "half_open": 2, "reset": 2,
}  # fmt: skip


class FaultStep(NamedTuple):
    """One fault to inject: its name (`action`), its arguments, and its time in seconds after fault injection begins."""

    at_s: float
    action: str
    args: Args


@dataclass(frozen=True)
class FaultSchedule:
    """The faults to inject in one simulation, and for how many seconds fault injection lasts (`chaos_s`)."""

    chaos_s: float
    steps: tuple[FaultStep, ...]

    def to_json(self) -> str:
        """Serialize the schedule for replay."""
        return json.dumps({"chaos_s": self.chaos_s, "steps": [list(step) for step in self.steps]})

    @staticmethod
    def from_json(text: str) -> FaultSchedule:
        """Parse the output of `to_json`. Raises ValueError, KeyError or TypeError if it is malformed."""
        raw = json.loads(text)
        steps = tuple(FaultStep(float(at), str(action), dict(args)) for at, action, args in raw["steps"])
        return FaultSchedule(float(raw["chaos_s"]), steps)

    def without(self, positions: Sequence[int]) -> FaultSchedule:
        """Return a copy of this schedule of faults without the faults at these indices, to minimize a failing simulation."""
        dropped = dict.fromkeys(positions)
        return FaultSchedule(self.chaos_s, tuple(step for i, step in enumerate(self.steps) if i not in dropped))

    def lines(self) -> list[str]:
        """Return one readable line per step."""
        return [f"{step.at_s:9.3f} s  {step.action}  {json.dumps(step.args)}" for step in self.steps]


class HostRecovery(Protocol):
    """The interface through which the fault injector restarts hosts and asks whether they have recovered from data loss."""

    def restart(self, host: SimHost) -> None:
        """Start the host's program again."""
        ...

    def is_recovered(self, host: SimHost) -> bool:
        """Return whether a damaged or wiped host has recovered all its data."""
        ...


def make_schedule(
    rng: RandomStream,
    voters: Sequence[str],
    chaos_s: float,
    mean_gap_s: float = 2.0,
    weights: dict[str, float] | None = None,
    others: Sequence[str] = (),
    more: dict[str, Arguments] | None = None,
    lasting_s: float = math.inf,
) -> FaultSchedule:
    """Generate a random schedule of faults for the cluster nodes `voters`, over `chaos_s` seconds.

    Faults are `mean_gap_s` seconds apart on average, and `weights` gives the relative frequency of each kind. `others` are hosts,
    such as clients, that network faults may affect too. `more` maps additional kinds of fault to functions that generate their
    arguments. All other faults are shortened to less than `lasting_s`: short ones barely change, and long ones approach it.
    """
    arguments = _ARGUMENTS | (more or {})
    weights = DEFAULT_WEIGHTS if weights is None else weights
    actions, shares = list(weights), list(weights.values())
    steps: list[FaultStep] = []
    at = rng.expovariate(1 / mean_gap_s)
    while at < chaos_s:
        action = rng.choices(actions, shares)[0]
        args = arguments[action](rng, list(voters), list(others))
        if action not in (more or {}) and "for_s" in args:
            args["for_s"] = _shorten(args["for_s"], lasting_s)
        steps.append(FaultStep(round(at, 6), action, args))
        at += rng.expovariate(1 / mean_gap_s)
    return FaultSchedule(chaos_s, tuple(steps))


def shrink(schedule: FaultSchedule, still_fails: Callable[[FaultSchedule], bool], runs_max: int = 100) -> FaultSchedule:
    """Return a smaller schedule that still fails, by dropping ever smaller ranges of steps (delta debugging)."""
    size = max(1, len(schedule.steps) // 2)
    runs = 0
    while size >= 1 and runs < runs_max:
        start, dropped = 0, False
        while start < len(schedule.steps) and runs < runs_max:
            smaller = schedule.without(range(start, start + size))
            runs += 1
            if still_fails(smaller):
                schedule, dropped = smaller, True
            else:
                start += size
        if size == 1 and not dropped:
            break
        size = max(1, size // 2) if not dropped or size > 1 else 1
    return schedule


def _shorten(seconds: float | list[float], limit_s: float) -> float | list[float]:
    if isinstance(seconds, list):
        return [round(each / (1 + each / limit_s), 3) for each in seconds]
    return round(seconds / (1 + seconds / limit_s), 3)


# --- drawing the arguments -----------------------------------------------------------------------------------------------


def _seconds(rng: RandomStream, low: float, high: float) -> float:
    """Return a random duration for a simulated fault, from `low` to `high` seconds and biased towards short ones."""
    return round(low + (high - low) * rng.random() ** 2, 3)


def _host_and_duration(low_s: float, high_s: float) -> Callable[[RandomStream, list[str], list[str]], Args]:
    """Return a function that generates a fault's arguments: a random node, and a duration from `low_s` to `high_s`."""
    return lambda rng, voters, others: {"host": rng.choice(voters), "for_s": _seconds(rng, low_s, high_s)}


def _crash(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    return {"host": rng.choice(voters), "for_s": _seconds(rng, 0.05, 8), "silent": rng.chance(0.2)}


def _power_cut(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    survival = rng.choice(["none", "all", "prefix", "each", "torn", "torn"])
    return {"host": rng.choice(voters), "for_s": _seconds(rng, 0.2, 8), "survival": survival}


def _power_cut_all(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    """Generate the arguments of a power cut of all nodes.

    Half of these cuts follow a period of slow disks, so that many writes are in flight.
    """
    slow_s = rng.choice([0.0, _seconds(rng, 0.1, 1)])
    return {"hosts": voters, "for_s": [_seconds(rng, 0.2, 3) for _ in voters], "slow_s": slow_s}


def _clock_jump(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    size = int(10 ** rng.uniform(1, 8))
    return {"host": rng.choice(voters), "milliseconds": size if rng.chance(0.5) else -size}


def _clock_drift(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    return {"host": rng.choice(voters), "rate": round(rng.uniform(0.95, 1.05), 4), "for_s": _seconds(rng, 1, 20)}


def _rot(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    return {"host": rng.choice(voters), "sectors": rng.choice([1, 1, 1, 8])}


def _halves(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    names = voters + others
    rng.shuffle(names)
    at = rng.randint(1, max(1, len(names) - 1))
    return {"groups": [names[:at], names[at:]], "for_s": _seconds(rng, 0.5, 12), "rejects": rng.chance(0.5)}


def _isolate(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    """Generate the arguments of a partition that cuts one random node off from the other nodes, or from the clients too."""
    host = rng.choice(voters)
    rest = [name for name in voters + (others if rng.chance(0.5) else []) if name != host]
    return {"groups": [[host], rest], "for_s": _seconds(rng, 0.5, 12), "rejects": rng.chance(0.5)}


def _ring(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    names = list(voters)
    rng.shuffle(names)
    return {"names": names, "for_s": _seconds(rng, 1, 10)}


def _pair(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    """Choose the two hosts for a network fault at random. Usually both are cluster nodes, because their links matter most."""
    one = rng.choice(voters)
    names = voters + (others if rng.chance(0.3) else [])
    return {"source": one, "target": rng.choice([name for name in names if name != one] or [one])}


def _one_way(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    pair = _pair(rng, voters, others)
    if rng.chance(0.5):
        pair = {"source": pair["target"], "target": pair["source"]}
    return {**pair, "for_s": _seconds(rng, 0.5, 10)}


def _swizzle(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    """Generate the arguments of a fault that cuts random network links one by one, and restores them in another order."""
    links = [[one, two] for one in voters for two in voters if one != two and rng.chance(0.6)]
    rng.shuffle(links)
    restore_order = list(range(len(links)))
    rng.shuffle(restore_order)
    return {"links": links, "mend": restore_order, "gap_s": _seconds(rng, 0.05, 1)}


def _lossy_link(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    return {**_pair(rng, voters, others), "loss": round(rng.uniform(0.01, 0.3), 3), "for_s": _seconds(rng, 1, 15)}


def _slow_link(rng: RandomStream, voters: list[str], others: list[str]) -> Args:
    return {**_pair(rng, voters, others), "delay_s": _seconds(rng, 0.005, 0.4), "for_s": _seconds(rng, 1, 15)}


_ARGUMENTS: Final[dict[str, Arguments]] = {
    "crash": _crash,
    "power_cut": _power_cut,
    "power_cut_all": _power_cut_all,
    "wipe": _host_and_duration(0.2, 5),
    "pause": _host_and_duration(0.1, 12),
    "stall": _host_and_duration(0.01, 0.5),
    "clock_jump": _clock_jump,
    "clock_drift": _clock_drift,
    "rot": _rot,
    "misdirect": _host_and_duration(0.01, 0.3),
    "lose_write": _host_and_duration(0.1, 0.4),
    "sync_error": _host_and_duration(0.01, 1),
    "write_error": _host_and_duration(0.01, 1),
    "slow_disk": _host_and_duration(1, 15),
    "hang_disk": _host_and_duration(0.1, 10),
    "full_disk": _host_and_duration(0.5, 8),
    "isolate": _isolate,
    "halves": _halves,
    "ring": _ring,
    "one_way": _one_way,
    "swizzle": _swizzle,
    "lossy_link": _lossy_link,
    "slow_link": _slow_link,
    "half_open": _pair,
    "reset": _pair,
}


# --- injecting the faults -------------------------------------------------------------------------------------------------------


class Nemesis:
    """Injects the faults of a schedule into a simulation. Await `chaos` to inject them, and then call `heal` to end them.

    A host that stops by itself is restarted after `restart_after_s`, as a service manager would do.
    """

    def __init__(
        self,
        env: SimEnvironment,
        voters: Sequence[str],
        schedule: FaultSchedule,
        recovery: HostRecovery,
        restart_after_s: float = 1.0,
    ) -> None:
        self.env = env
        self.voters = list(voters)
        self.schedule = schedule
        self.recovery = recovery
        self.restart_after_s = restart_after_s
        self.damaged: dict[str, bool] = {}  # by damaged host: whether it has restarted, and so could detect the damage
        self.spared: dict[str, None] = {}  # hosts that get no other fault while their disk loses or misdirects writes
        self.skipped = 0  # steps that were not recoverable, or whose host was down
        self._pending_undos: dict[int, tuple[Any, Callable[[], None]]] = {}
        self._next = 0
        self._is_healed = False
        for name in self.voters:
            host = env.hosts[name]
            if host.on_failure is None:
                host.on_failure = self._stopped_by_itself(host)

    async def chaos(self) -> None:
        """Inject each fault of the schedule at its time, and return when the schedule's duration (`chaos_s`) has passed."""
        loop = self.env.loop
        start = loop.time()
        for step in self.schedule.steps:
            await _sleep_until(self.env, start + step.at_s)
            self.perform(step)
        await _sleep_until(self.env, start + self.schedule.chaos_s)

    def perform(self, step: FaultStep) -> None:
        """Inject the fault `step` into the simulation now.

        It is skipped if its host is down or is being spared after disk damage, or if the cluster could not recover from it.
        """
        host = self.env.hosts.get(step.args.get("host", ""))
        if host is not None and (not host.is_running or host.name in self.spared or not self._is_recoverable(step, host)):
            self.skipped += 1
            return
        self.env.trace.event(self.env.loop.time(), "nemesis", step.action, json.dumps(step.args))
        getattr(self, "_do_" + step.action)(step.args)

    def _is_recoverable(self, step: FaultStep, host: SimHost) -> bool:
        return step.action not in DAMAGING or self.may_damage(host.name)

    def may_damage(self, name: str) -> bool:
        """Return whether a majority of the nodes would still have intact data if the node `name` lost its data now."""
        for other, has_restarted in list(self.damaged.items()):
            if has_restarted and self.env.hosts[other].is_running and self.recovery.is_recovered(self.env.hosts[other]):
                del self.damaged[other]
        return len(dict.fromkeys([*self.damaged, name])) <= (len(self.voters) - 1) // 2

    def heal(self) -> None:
        """End all faults: restore links, clocks and disks, resume paused hosts, and restart hosts that are down."""
        self._is_healed = True
        pending, self._pending_undos = self._pending_undos, {}
        for timer, undo in pending.values():
            timer.cancel()
            undo()
        self.env.network.heal()
        for name in self.voters:
            host = self.env.hosts[name]
            host.device.faults.reset()
            host.device.unhang()
            host.resume()
            if host.clock.rate != 1.0:
                host.clock_drift(1.0)
            self._restart(host)

    # --- helpers ---

    def _later(self, seconds: float, undo: Callable[[], None]) -> None:
        """Schedule `undo`, which ends an injected fault, to run after `seconds`, or sooner if the simulation heals all faults."""
        self._next += 1
        number = self._next

        def due() -> None:
            del self._pending_undos[number]
            undo()

        timer = self.env.loop.call_later(seconds, due, context=self.env.context)
        self._pending_undos[number] = (timer, undo)

    def _restart(self, host: SimHost) -> None:
        if not host.is_running:
            if host.name in self.damaged:
                self.damaged[host.name] = host.name not in self.spared
            self.recovery.restart(host)

    def _stopped_by_itself(self, host: SimHost) -> Callable[[str, BaseException], None]:
        return lambda task, error: self._later(self.restart_after_s, lambda: self._restart(host))

    def _host(self, args: Args) -> SimHost:
        return self.env.hosts[args["host"]]

    # --- hosts ---

    def _do_crash(self, args: Args) -> None:
        host = self._host(args)
        host.crash(silent=args["silent"])
        self._later(args["for_s"], lambda: self._restart(host))

    def _do_power_cut(self, args: Args) -> None:
        host = self._host(args)
        host.power_cut(args["survival"])
        self._later(args["for_s"], lambda: self._restart(host))

    def _do_power_cut_all(self, args: Args) -> None:
        if args.get("slow_s"):
            for name in args["hosts"]:
                self._set_fault({"host": name, "for_s": args["slow_s"]}, "slow", 0.5)
            self._later(args["slow_s"], lambda: self._cut_all_power(args))
        else:
            self._cut_all_power(args)

    def _cut_all_power(self, args: Args) -> None:
        if self._is_healed:
            return
        for name, seconds in zip(args["hosts"], args["for_s"], strict=True):
            host = self.env.hosts[name]
            if host.is_running and name not in self.spared:
                host.power_cut()
                self._later(seconds, lambda host=host: self._restart(host))  # type: ignore[misc]

    def _do_wipe(self, args: Args) -> None:
        host = self._host(args)
        self.damaged[host.name] = False
        host.crash()
        host.wipe()
        self._later(args["for_s"], lambda: self._restart(host))

    def _do_pause(self, args: Args) -> None:
        host = self._host(args)
        if not host.is_paused:
            host.pause()
            self._later(args["for_s"], host.resume)

    _do_stall = _do_pause

    def _do_clock_jump(self, args: Args) -> None:
        self._host(args).clock_jump(args["milliseconds"])

    def _do_clock_drift(self, args: Args) -> None:
        host = self._host(args)
        host.clock_drift(args["rate"])
        self._later(args["for_s"], lambda: host.clock_drift(1.0))

    # --- disks ---

    def _do_rot(self, args: Args) -> None:
        """Crash the host, corrupt its data and restart it.

        A running node would not notice, since it has already read the data.
        """
        host = self._host(args)
        host.crash()
        if self.rot(host, args["sectors"]):
            self.damaged[host.name] = False
        self._later(self.restart_after_s, lambda: self._restart(host))

    def rot(self, host: SimHost, sectors: int) -> str:
        """Corrupt `sectors` sectors on the host's disk, and return their location as "path:offset", or "" if there is none.

        A subclass overrides this to spare data that cannot be recovered.
        """
        return host.device.rot(sectors=sectors)

    def _set_fault(self, args: Args, name: str, value: Any) -> None:
        faults = self._host(args).device.faults
        default = getattr(type(faults)(), name)
        setattr(faults, name, value)
        self._later(args["for_s"], lambda: setattr(faults, name, default))

    def _do_misdirect(self, args: Args) -> None:
        self._tamper(args, "misdirected")

    def _do_lose_write(self, args: Args) -> None:
        self._tamper(args, "lost")

    def _tamper(self, args: Args, fault: str) -> None:
        host = self._host(args)
        self.damaged[host.name] = False
        self.spared[host.name] = None
        self._set_fault(args, fault, 0.3)
        self._later(args["for_s"] + _DAMAGE_POLL_S, lambda: self._end_tampering(host))

    def _end_tampering(self, host: SimHost) -> None:
        """Restart a simulated host whose disk lost or misdirected writes, so that it rereads its data and detects the damage.

        This first waits until some good writes have followed, because damage at the end of a log looks like an unfinished write.
        If fault injection has ended (`heal`), the host is left running.
        """
        if not self._is_healed and host.is_running and host.device.writes_since_tampering < _WRITES_AFTER_DAMAGE_MIN:
            self._later(_DAMAGE_POLL_S, lambda: self._end_tampering(host))
            return
        del self.spared[host.name]
        if not self._is_healed and host.is_running:
            host.crash()
            self._later(self.restart_after_s, lambda: self._restart(host))

    def _do_sync_error(self, args: Args) -> None:
        self._set_fault(args, "sync_error", 0.5)

    def _do_write_error(self, args: Args) -> None:
        self._set_fault(args, "write_error", 0.5)

    def _do_slow_disk(self, args: Args) -> None:
        self._set_fault(args, "slow", 0.3)

    def _do_full_disk(self, args: Args) -> None:
        self._set_fault(args, "quota_bytes", 0)

    def _do_hang_disk(self, args: Args) -> None:
        device = self._host(args).device
        device.hang()
        self._later(args["for_s"], device.unhang)

    # --- links ---

    def _cut_for(self, links: list[tuple[str, str]], seconds: float) -> None:
        network = self.env.network
        self.env.trace.fault(self.env.loop.time(), "network", "partition", f"{len(links)} links")
        for source, target in links:
            network.cut(source, target)
        self._later(seconds, lambda: _restore_links(network, links))

    def _reject_for(self, pairs: list[tuple[str, str]], seconds: float) -> None:
        network = self.env.network
        for one, two in pairs:
            network.reject(one, two)
        self._later(seconds, lambda: _allow_all(network, pairs))

    def _do_halves(self, args: Args) -> None:
        """Partition the network between two groups of hosts.

        Packets are dropped silently or, if `args["rejects"]` is set, connections are reset and refused, as by a firewall.
        """
        one, two = args["groups"]
        if args.get("rejects"):
            self._reject_for([(a, b) for a in one for b in two], args["for_s"])
            return
        self._cut_for([link for a in one for b in two for link in ((a, b), (b, a))], args["for_s"])

    _do_isolate = _do_halves

    def _do_ring(self, args: Args) -> None:
        self._cut_for(self.env.network.ring_links(args["names"]), args["for_s"])

    def _do_one_way(self, args: Args) -> None:
        self._cut_for([(args["source"], args["target"])], args["for_s"])

    def _do_swizzle(self, args: Args) -> None:
        network, gap = self.env.network, args["gap_s"]
        links = args["links"]
        for position, (source, target) in enumerate(links):
            restore_at = len(links) + args["mend"].index(position)
            self._later(position * gap, lambda source=source, target=target: network.cut(source, target))  # type: ignore[misc]
            self._later(restore_at * gap + gap / 2, lambda source=source, target=target: network.restore_link(source, target))  # type: ignore[misc]
        if links:
            self.env.trace.fault(self.env.loop.time(), "network", "swizzle", f"{len(links)} links")

    def _do_lossy_link(self, args: Args) -> None:
        link = self.env.network.link_between(args["source"], args["target"])
        link.loss = args["loss"]
        self._later(args["for_s"], lambda: setattr(link, "loss", 0.0))

    def _do_slow_link(self, args: Args) -> None:
        link = self.env.network.link_between(args["source"], args["target"])
        link.extra_s = args["delay_s"]
        self.env.network.count_fault("slow link", link)
        self._later(args["for_s"], lambda: setattr(link, "extra_s", 0.0))

    def _do_half_open(self, args: Args) -> None:
        self.env.network.half_open(args["source"], args["target"])

    def _do_reset(self, args: Args) -> None:
        self.env.network.reset_connections(args["source"], args["target"])


def _restore_links(network: SimNetwork, links: list[tuple[str, str]]) -> None:
    for source, target in links:
        network.restore_link(source, target)


def _allow_all(network: SimNetwork, pairs: list[tuple[str, str]]) -> None:
    for one, two in pairs:
        network.allow(one, two)


async def _sleep_until(env: SimEnvironment, when: float) -> None:
    future = env.loop.create_future()
    env.loop.call_at(when, future.set_result, None)
    await future
