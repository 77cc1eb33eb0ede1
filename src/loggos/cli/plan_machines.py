"""`loggos plan make --machines N`: plans how many machines a load will need, from the N that serve it today.

The load is expressed as the machines' mean CPU use in percent, and `Machines.peak` is that use at today's busiest time. It comes
from a history of the CPU use, from --peak-cpu alone, or from --peak-cpu with a history of requests. A history is forecast.
"""

from __future__ import annotations

from dataclasses import replace
from math import inf

from loggos.base.errors import InputError
from loggos.cli.plan_data import DataSource, load_observation, report_findings, request_rate, resampled
from loggos.cli.plan_forecast import MONTHS, chosen_horizon, forecast_peak
from loggos.planner.forecast.horizon import MONTH_S
from loggos.planner.observe.cpu_use import FULL_PERCENT, cpu_use
from loggos.planner.observe.findings import format_time
from loggos.planner.plan.formatting import format_number
from loggos.planner.plan.machines import Machines, check_count, parse_percentage, plan_machines
from loggos.planner.report.figures import RECENT_S
from loggos.planner.report.of_machines import MachinesAnswer
from loggos.planner.types import Series


def answer_for_machines(
    count: int, peak_cpu: str | None, price: float | None, source: DataSource | None, months: float | None, force: bool
) -> MachinesAnswer:
    """Return the plan for `count` machines, each of which costs `price` a month.

    `source` has the history of their requests if `peak_cpu` is given, and else of their CPU use. The plan looks `months` ahead,
    and with `force` even beyond what the history supports. Raises InputError for an invalid option or unusable data.
    """
    check_count(count)
    machines = Machines(count, 0.0, price)
    if peak_cpu is not None:
        machines = replace(machines, peak=parse_percentage(peak_cpu))
    # A full CPU hides the true demand. `saturation` is the clause with which the report warns of that.
    if machines.peak >= FULL_PERCENT:
        machines = replace(machines, saturation=f"the peak is {machines.peak:g} %")
    if source is None:
        if peak_cpu is None:
            raise InputError(f"--machines {count}: add their CPU use, as a history with --data FILE, or as in --peak-cpu 60%")
        return MachinesAnswer(machines, plan_machines(machines, MONTHS))
    machines, load = _from_cpu(machines, source) if peak_cpu is None else _from_requests(machines, source)
    horizon = chosen_horizon(load, months, lead_s=0.0, force=force)
    peak, description, outlook = forecast_peak(load, horizon, force, quiet=True, maximum=inf)  # demand does not end at 100 %
    machines = replace(machines, peak=outlook.today)  # `today` is the highest value in the last weeks of the history.
    plan = plan_machines(machines, horizon.ahead_s / MONTH_S, peak, description)
    return MachinesAnswer(machines, plan, outlook, horizon.reason)


def _from_cpu(machines: Machines, source: DataSource) -> tuple[Machines, Series]:
    """Return the machines with any sign that they are saturated, and the series of their CPU use."""
    use = cpu_use(load_observation(source.data, source.reading, source.quiet), source.series, machines.count)
    report_findings(use.findings, source.quiet)
    return replace(machines, saturation=use.saturation), resampled(use.series, source.every, source.quiet)


def _from_requests(machines: Machines, source: DataSource) -> tuple[Machines, Series]:
    """Return the machines with a sentence on how their CPU use was derived, and that use as a series.

    The series is the history of requests, scaled so that its recent peak equals the CPU use of --peak-cpu.
    """
    observation = load_observation(source.data, source.reading, source.quiet)
    rate = request_rate(observation, source.series, source.every, source.quiet)
    is_recent = rate.times_s > rate.times_s.max(initial=0) - RECENT_S
    peak_per_s = float(rate.values[is_recent].max(initial=0))
    if peak_per_s <= 0:
        raise InputError(f"{rate.source}: {rate.name} has no recent requests that --peak-cpu could belong to: export a busy time")
    peak_s = float(rate.times_s[rate.values == peak_per_s][-1])
    # the requests a second at which one machine's CPU would be full
    per_node = peak_per_s / (machines.count * machines.peak / 100)
    origin = (
        f"The CPU use of {machines.peak:g} % is taken to be that at the recent peak of {format_number(peak_per_s)} requests/s at "
        f"{format_time(peak_s)}, so {format_number(per_node)} requests/s fill a machine."
    )
    load = replace(rate, name=f"the CPU use for {rate.name}", unit="%", values=rate.values / peak_per_s * machines.peak)
    return replace(machines, origin=origin), load
