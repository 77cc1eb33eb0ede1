"""Reads a service's table `autoscale` from a fleet file (an application's TOML file), and describes it for `loggos fleet show`.

The table names exactly one *signal*, the measurement by which the replicas are scaled. Its value is the *target*, the amount
that each replica should handle. `objective = true` has no amount: it scales to meet the service's objective for latency and
availability.
"""

from __future__ import annotations

from typing import Final

from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import parse_cpu, parse_duration, parse_flag, parse_text
from loggos.fleet.specs.bounds import COUNT_MAX
from loggos.fleet.specs.workloads import Autoscale, Signal

TARGET_MAX: Final = 10**12  # requests, records or jobs per replica: far more than any, and well within 64 bits
_SIGNALS: Final = {
    "objective": Signal.OBJECTIVE,
    "cpu": Signal.CPU,
    "requests": Signal.REQUESTS,
    "lag": Signal.LAG,
    "backlog": Signal.BACKLOG,
}
AUTOSCALE_KEYS: Final = ("min", "max", *_SIGNALS, "group", "queue", "down_after")
_UNITS: Final = {
    Signal.CPU: "cores",
    Signal.REQUESTS: "requests in flight",
    Signal.LAG: "records of lag",
    Signal.BACKLOG: "waiting jobs",
}


def read_autoscale(service: Section) -> Autoscale | None:
    """Return how a service is scaled, or None if it is not. Raises InputError."""
    if "autoscale" not in service:
        return None
    section = service.table("autoscale")
    section.check_keys(AUTOSCALE_KEYS)
    by_objective = section.get("objective", parse_flag, False)
    # `objective = false` does not count as a signal.
    signals = [key for key in section.values if key in _SIGNALS and (by_objective or key != "objective")]
    if len(signals) != 1:
        amounts = "set exactly one of cpu, requests, lag and backlog to the amount that each replica should handle"
        raise section.error("", f"{amounts}, or objective = true")
    if "max" not in section:
        raise section.error("", "the key max is missing: set it to the most replicas that may run")
    [signal_key] = signals
    signal = _SIGNALS[signal_key]
    if (signal is Signal.LAG) != ("group" in section):
        raise section.error("group", "lag and group go together: set group to the consumer group whose lag is measured")
    if "queue" in section and signal is not Signal.BACKLOG:
        raise section.error("queue", "only backlog reads a queue: set backlog to the waiting jobs for each replica")
    replicas_min = section.integer("min", 1, COUNT_MAX, default=1)
    if by_objective:
        target = 1  # a placeholder, since this signal has no amount
    else:
        target = section.get("cpu", parse_cpu, 0) or section.integer(signal_key, 1, TARGET_MAX, default=0)
    return Autoscale(
        signal=signal,
        target=target,
        replicas_min=replicas_min,
        replicas_max=section.integer("max", replicas_min, COUNT_MAX, default=0),
        group=section.get("group", parse_text, ""),
        down_after_ms=_read_down_after_ms(section),
        queues=tuple(sorted(section.each("queue", parse_text))),
    )


def _read_down_after_ms(section: Section) -> int:
    """Return 0, which stands for the default, only if the key is not set. A written 0 becomes 1 ms."""
    down_after_ms = section.get("down_after", parse_duration, 0)
    return max(down_after_ms, 1) if "down_after" in section else down_after_ms


def autoscale_words(scaling: Autoscale) -> str:
    """Return the range and the target of autoscaling."""
    # A CPU target is stored in thousandths of a core.
    amount = scaling.target / (1000 if scaling.signal is Signal.CPU else 1)
    target = "its objective" if scaling.signal is Signal.OBJECTIVE else f"{amount:g} {_UNITS[scaling.signal]} for each"
    return f"{scaling.replicas_min} to {scaling.replicas_max} replicas, aiming at {target}"
