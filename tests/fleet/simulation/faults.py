"""What happens to a machine of the fleet. Each fault ends by itself, after `for_s` at the latest."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from loggos.fleet.runner.settings import HANDOVER_MS
from loggos.fleet.state.commands import AGENT

if TYPE_CHECKING:
    from tests.fleet.simulation.node import SimMachine
    from tests.fleet.simulation.run import Run

Fault = Callable[["Run", "SimMachine", float], None]


def kill_agent(run: Run, site: SimMachine, for_s: float) -> None:
    if AGENT in site.host.children:
        site.host.children[AGENT].kill()


def crash_control(run: Run, site: SimMachine, for_s: float) -> None:
    """The agent ends too, unless it hangs. Tasks run on."""
    if site.host.is_running:
        site.host.crash()
        run.undo_after(for_s, run.boot, site)


def lose_host(run: Run, site: SimMachine, for_s: float) -> None:
    site.host.power_cut()
    site.runner.crash(loses_files=run.draws.chance(0.5))
    run.proxies[site.node].stop()
    run.undo_after(for_s, run.boot, site)


def reboot(run: Run, site: SimMachine, for_s: float) -> None:
    """The runner gets SIGTERM. Once it has no tasks, or at its deadline, the machine is off for `for_s`."""
    deadline_s = run.env.loop.time() + HANDOVER_MS / 1000

    def power_off_when_empty() -> None:
        if site.runner.is_stopping and site.runner.alive() and run.env.loop.time() < deadline_s:
            run.undo_after(0.5, power_off_when_empty)
        else:
            run.cut_short += site.runner.alive()
            run.undo_after(0.1, lose_host, run, site, for_s)

    site.runner.shut_down()
    power_off_when_empty()


def fill_disk(run: Run, site: SimMachine, for_s: float) -> None:
    site.runner.is_disk_full = True
    run.undo_after(for_s, setattr, site.runner, "is_disk_full", False)


def hang_agent(run: Run, site: SimMachine, for_s: float) -> None:
    if agent := site.host.children.get(AGENT):
        agent.pause()
        run.undo_after(for_s, agent.resume)


def pause_control(run: Run, site: SimMachine, for_s: float) -> None:
    site.host.pause()
    run.undo_after(for_s, site.host.resume)


def hang_runner(run: Run, site: SimMachine, for_s: float) -> None:
    site.runner.hang()
    run.undo_after(for_s, site.runner.resume)


def crash_runner(run: Run, site: SimMachine, for_s: float) -> None:
    site.runner.crash()


def crash_task(run: Run, site: SimMachine, for_s: float) -> None:
    if processes := site.runner.alive():
        site.runner.fail(run.draws.choice(processes))


def isolate(run: Run, site: SimMachine, for_s: float) -> None:
    for other in run.sites.values():
        if other is not site:
            _cut(run, site.host.name, other.host.name, 2, for_s)


def part(run: Run, site: SimMachine, for_s: float) -> None:
    """Two nodes do not hear each other, one way or both."""
    other = run.draws.choice([each for each in run.sites.values() if each is not site])
    _cut(run, site.host.name, other.host.name, run.draws.randint(1, 2), for_s)


def cut_agent(run: Run, site: SimMachine, for_s: float) -> None:
    """The agent is cut off from its control process, and still reaches its runner and the proxies."""
    _cut(run, site.host.name, f"{site.host.name}/{AGENT}", run.draws.randint(1, 2), for_s)


def jump_clock(run: Run, site: SimMachine, for_s: float) -> None:
    jump_ms = run.draws.randint(-20_000, 20_000)
    site.host.clock_jump(jump_ms)
    run.undo_after(for_s, site.host.clock_jump, -jump_ms)


def _cut(run: Run, one: str, other: str, ways: int, for_s: float) -> None:
    for way in [(one, other), (other, one)][:ways]:
        run.env.network.cut(*way)
        run.undo_after(for_s, run.env.network.restore_link, *way)


CRASHES: Final = (kill_agent, crash_control, lose_host)
# By weight. Most of it goes to the faults that leave tasks running where the cluster cannot see them.
FAULTS: Final[Mapping[Fault, int]] = {
    kill_agent: 2, crash_control: 3, lose_host: 2, hang_agent: 3, pause_control: 2, isolate: 3, part: 1, cut_agent: 1,
    hang_runner: 1, crash_runner: 1, crash_task: 1, jump_clock: 1, reboot: 2, fill_disk: 1,
}  # fmt: skip
