"""Runs the tour's demonstration of capacity planning and load balancing, and prints its results in the terminal."""

from __future__ import annotations

import asyncio
import signal

from loggos.host.loop import new_loop
from loggos.tour import planning, planning_report
from loggos.tour.balancing_experiment import LoadSpec, PolicyResult, run_policies
from loggos.tour.lock_checks import CheckResult
from loggos.tour.planning import PlanningResults
from loggos.tour.screen import TourScreen


def run(screen: TourScreen, load: LoadSpec) -> tuple[PlanningResults, list[CheckResult]]:
    """Compute a sample capacity plan, compare load balancing policies under `load`, and print the results on `screen`.

    Return the measurements and the results of checking them.
    """
    advice = planning.sample_advice()
    screen.line(f"  an application: {advice.needs.name}, {', '.join(advice.needs.uses)}", "dim")
    screen.event(f"advice: {advice.summary}")
    plan = planning.sample_plan()
    chosen = plan.chosen
    screen.event(f"plan: {chosen.nodes} {chosen.kind.name} nodes for {chosen.cost:,.0f} a month; {chosen.binding.binding.why}")
    node = planning.simulated_node(plan)
    sizes = f"{load.servers} servers, {load.slow} of them at {load.slow_speed:g} of the others' speed"
    screen.event(f"load: {load.rate_per_s:,.0f} requests/s over {sizes}, for {load.seconds:.0f} s under each policy at once")
    with asyncio.Runner(loop_factory=new_loop) as runner:
        policy_results = runner.run(run_interruptibly(load))
    results = PlanningResults(advice, plan, node, policy_results, planning.against_theory())
    checks = planning.run_checks(results)
    show(screen, results, checks)
    return results, checks


async def run_interruptibly(load: LoadSpec) -> list[PolicyResult]:
    """Run the load balancing experiment. The first Ctrl-C cancels it, and further ones are ignored during the shutdown."""
    task = asyncio.current_task()
    assert task is not None
    loop = asyncio.get_running_loop()
    is_ending = False

    def end() -> None:
        nonlocal is_ending
        if not is_ending:
            is_ending = True
            task.cancel()

    loop.add_signal_handler(signal.SIGINT, end)
    try:
        return await run_policies(load)
    except asyncio.CancelledError:
        if is_ending:
            raise KeyboardInterrupt from None
        raise
    finally:
        loop.remove_signal_handler(signal.SIGINT)


def show(screen: TourScreen, results: PlanningResults, checks: list[CheckResult]) -> None:
    """Print the planning chapter's result tables, and one line per check."""
    screen.line()
    screen.table(planning_report.COLUMNS, planning_report.policy_rows(results.policy_results))
    screen.line()
    screen.table(("choices", "simulated", "theory", "off by"), planning_report.theory_rows(results))
    screen.line()
    for check in checks:
        screen.verdict(check.holds, check.title, check.evidence)
        if not check.holds:
            screen.line(f"      look at {check.look_at}")
