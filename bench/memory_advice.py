"""Replays public traces of memory use through the advice on `memory`, and counts unused memory and kills.

    python -m bench.memory_advice CLONES

An owner starts with 4 times the peak of the first day, and applies the advice every 6 hours. A step above the limit is a kill,
and is recorded as use of the whole limit. Unused memory is what Autopilot (EuroSys 2020) calls slack:
for each trace and day, the mean limit less the 95th percentile of use, as a share of that limit. The first day is not scored.
Every second trace is held out from the choice of constants.

The traces have one value every 5 minutes, which stands for the peak. The data stay in their repositories, which are cloned
into CLONES/OWNER/NAME if they are missing:

- GWA-T-12 "rnd", the memory that virtual machines used in July 2013, by courtesy of Bitbrains IT Services Inc. and the Grid
  Workloads Archive (Shen, van Beek and Iosup, CCGrid 2015).
- Google's cluster trace of 2011, summed by job for "Virtual Machine Consolidation with Multiple Usage Prediction for
  Energy-Efficient Cloud Data Centers" (IEEE Transactions on Services Computing). Only jobs with all 10 days are used.
"""

from __future__ import annotations

import argparse
import io
import tarfile
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from math import ceil
from pathlib import Path
from statistics import fmean

from msgspec.structs import replace

from bench.forecast_sources import git
from loggos.capacity.planning.sizing import MEMORY_MIB_MIN, sizing_of
from loggos.fleet.fleet_file.workload import default_resources, default_timing
from loggos.fleet.history.merge import Point
from loggos.fleet.specs.workloads import Kind, WorkloadSpec

STEP_S = 300
DAY = 288  # steps
WEEK = 7 * DAY
ADVICE_EVERY = DAY // 4
GOOGLE_MIB = 16_384  # the trace has shares of a machine whose size is not published
BITBRAINS = ("JessieRayeBauer/Time-Series-Forecasting-", "0901a0da3024507c7732c782621e590077abca64")
GOOGLE = ("HiPro-IT/CPU-and-Memory-resource-usage-from-Google-Cluster-Data", "327b8ce301d43fd09e0a6b63279edca0728d1af8")
_SPEC = WorkloadSpec("traced", Kind.SERVICE, ("run",), default_resources(), default_timing())

Trace = Sequence[float]  # in MiB
Policy = Callable[[int, Sequence[Point], Sequence[Point], Counter[str]], int]


def advised(limit_mib: int, memory: Sequence[Point], kills: Sequence[Point], counts: Counter[str]) -> int:
    """Return the limit that Loggos advises, and count the leaks that it reports."""
    spec = replace(_SPEC, resources=replace(_SPEC.resources, memory_mib=limit_mib))
    found = sizing_of(spec, {"replica_memory": memory, "replica_peak": memory, "oom_kills": kills}, STEP_S)
    counts.update(advice=1, leaks=found.leak is not None, near=found.leak is not None and found.leak.is_near)
    return found.recommended_memory_mib or limit_mib


def peak_plus_30(_limit_mib: int, memory: Sequence[Point], _kills: Sequence[Point], _counts: Counter[str]) -> int:
    """Return the peak of the last week plus 30 %."""
    return max(ceil(1.3 * max(point.max for point in memory) / 2**20), MEMORY_MIB_MIN)


def replay(trace: Trace, policy: Policy, counts: Counter[str]) -> list[float]:
    """Return the unused share of each day after the first, and add the kills and changes to `counts`."""
    limit_mib = max(ceil(4 * max(trace[:DAY])), MEMORY_MIB_MIN)
    memory: list[Point] = []
    kills: list[Point] = []
    limits = []
    for step, mib in enumerate(trace):
        if step and step % ADVICE_EVERY == 0:
            recent_kills = [point for point in kills if point.time_s >= (step - WEEK) * STEP_S]
            before_mib = limit_mib
            limit_mib = policy(limit_mib, memory[-WEEK:], recent_kills, counts)
            counts["changes"] += limit_mib != before_mib
        used = min(mib, limit_mib) * 2**20
        memory.append(Point(step * STEP_S, used, used, 1, STEP_S))
        limits.append(limit_mib)
        if mib > limit_mib:
            kills.append(Point(step * STEP_S, 60 / STEP_S, 60 / STEP_S, 1, STEP_S))
    days = range(1, len(trace) // DAY)
    killed = [day for point in kills if (day := point.time_s // STEP_S // DAY) <= days[-1]]
    counts.update(days=len(days), kills=len(killed), killed_days=len(set(killed)))
    unused = []
    for day in days:
        steps = slice(day * DAY, (day + 1) * DAY)
        unused.append(max(1 - sorted(trace[steps])[ceil(0.95 * DAY) - 1] / fmean(limits[steps]), 0))
    return unused


def _file(clones: Path, source: tuple[str, str], path: str) -> bytes:
    repository, commit = source
    clone = clones / repository
    if not clone.exists():
        git("clone", "--bare", "--filter=blob:none", f"https://github.com/{repository}", str(clone))
    return git("-C", str(clone), "show", f"{commit}:{path}")


def bitbrains(clones: Path, every: int) -> Iterator[Trace]:
    """Yield the machines that have a week of values and use memory on their first day."""
    for number in range(1, 501, every):
        rows = _file(clones, BITBRAINS, f"rnd/2013-7/{number}.csv").splitlines()[1:]
        trace = [float(row.split(b";")[6]) / 1024 for row in rows]
        if len(trace) >= WEEK and max(trace[:DAY]) > 0:
            yield trace


def google(clones: Path) -> Iterator[Trace]:
    """Yield the jobs that have a file for each of the 10 days."""
    with tarfile.open(fileobj=io.BytesIO(_file(clones, GOOGLE, "GCD_VMs.tar.gz"))) as archive:
        files = {member.name: file.read() for member in archive if (file := archive.extractfile(member))}
    for job in sorted({name.rpartition("_")[0] for name in files}):
        days = [files.get(f"{job}_{day}", b"") for day in range(1, 11)]
        if all(days):
            yield [float(row.split()[1]) / 100 * GOOGLE_MIB for day in days for row in day.splitlines()]


def main() -> None:
    """Print a table with a row for each source and policy."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("clones", type=Path)
    parser.add_argument("--every", type=int, default=5, help="use every Nth of Bitbrains' 500 machines [default: 5]")
    parser.add_argument("--tuning", action="store_true", help="use the traces that are not held out")
    options = parser.parse_args()
    print("| traces | policy | days | unused | days with a kill | steps above the limit | changes | leak; near, of advice |")
    print("|---|---|---|---|---|---|---|---|")
    for name, source in ("Google", google(options.clones)), ("Bitbrains", bitbrains(options.clones, options.every)):
        traces = list(source)[not options.tuning :: 2]
        for label, policy in ("Loggos", advised), ("peak plus 30 %", peak_plus_30):
            counts: Counter[str] = Counter()
            unused = [share for trace in traces for share in replay(trace, policy, counts)]
            leaks = f"{counts['leaks']}; {counts['near']}, of {counts['advice']:,}" if counts["advice"] else "-"
            figures = f"{fmean(unused):.1%} | {counts['killed_days']} | {counts['kills']} | {counts['changes']:,} | {leaks}"
            print(f"| {len(traces)} of {name} | {label} | {counts['days']:,} | {figures} |", flush=True)


if __name__ == "__main__":
    main()
