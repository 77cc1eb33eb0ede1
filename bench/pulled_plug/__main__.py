"""Measures what visitors notice when one of three machines dies. It needs Linux, root, PostgreSQL and Redis.

A machine usually has several roles, so one death gives a round of several figures. Half of each figure's rounds are deaths of the
log's leader.
"""

import argparse
import signal
import sys
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, nullcontext, redirect_stdout
from pathlib import Path
from statistics import median
from typing import NamedTuple

from tests.waiting import wait_for

from bench.pulled_plug.site import DEADLINE_S, Site
from bench.pulled_plug.visitors import has_recovered, lost, pause_s, visiting
from loggos.bench import report, workspace

LEAD_S = 2  # of visits before a fault
SWITCHOVER_VISITS = 900


class Figure(NamedTuple):
    label: str
    kind: str  # of the visits that show it
    floor_s: float
    goal_s: float


FIGURES = {
    "primary": Figure("pause in commits: the primary's machine", "write", 5, 3),
    "standby": Figure("pause in commits: the synchronous standby's machine", "write", 4, 2),
    "redis": Figure("pause in Redis's writes: its primary's machine", "job", 4, 2),
    "solo": Figure("a service with one replica, with its start-up", "solo", 4, 2),
}
WAIT = Figure("the longest wait of any visitor", "", 6, 3)


class Rounds:
    """The results so far."""

    def __init__(self, site):
        self.site = site
        self.seconds = defaultdict(list)  # by Figure
        self.failed = []  # visits, in each death
        self.lost = Counter()  # by kind
        self.switchovers = []  # rows of their table

    def kill_until(self, roles, rounds, under_load):
        """Kill machines until each of the roles has had its rounds."""
        needed = Counter({(role, leads): (rounds + leads) // 2 for role in roles for leads in (True, False)})
        while needed := +needed:
            self.site.await_health()
            holders = self.site.roles()
            covered = Counter()
            for (role, leads), count in needed.items():
                covered[holders[role], leads] += count
            (victim, leads), _ = covered.most_common(1)[0]
            self.site.choose_leader(victim, leads)
            held = [role for role, holder in self.site.roles().items() if holder == victim and needed[role, leads]]
            self.kill(victim, held, under_load)
            needed.subtract((role, leads) for role in held)

    def kill(self, victim, roles, under_load):
        """Kill one machine, and add the figures of the roles that it has."""
        site = self.site
        site.entrance = site.machines[victim % len(site.machines) + 1]
        with site.pgbench() if under_load else nullcontext(), visiting(site.entrance) as visits:
            time.sleep(LEAD_S)
            died_s = time.monotonic()
            site.pull_plug(victim)
            time.sleep(WAIT.floor_s)
            wait_for(lambda: has_recovered(visits, died_s), "normal service", DEADLINE_S)
        found = {FIGURES[role]: pause_s(visits, FIGURES[role].kind, died_s) for role in roles}
        found[WAIT] = max(each.ended_s - each.began_s for each in visits)
        for figure, seconds in found.items():
            self.seconds[figure].append(seconds)
        failed = Counter(f"{each.kind} {each.status}" for each in visits if each.status != 200)
        self.failed.append(failed.total())
        self._count_losses(visits)
        shown = "; ".join(f"{figure.label} {seconds:.1f} s" for figure, seconds in found.items())
        print(f"{time.strftime('%X')} machine {victim} died: {shown}; failed: {dict(failed)}", flush=True)
        site.power_on(victim)

    def switch_over(self, database):
        self.site.await_health()
        with visiting(self.site.entrance) as visits:
            time.sleep(LEAD_S)
            self.site.entrance.run(f"loggos db switchover {database}")
            ended_s = time.monotonic()
            wait_for(lambda: len(visits) >= SWITCHOVER_VISITS and has_recovered(visits, ended_s), "normal service", DEADLINE_S)
        self._count_losses(visits)
        failed = sum(each.status != 200 for each in visits)
        longest_s = max(each.ended_s - each.began_s for each in visits)
        self.switchovers.append((database, str(len(visits)), str(failed), f"{longest_s:.1f} s"))
        return failed

    def _count_losses(self, visits):
        for kind in ("write", "job"):
            self.lost[kind] += lost(self.site.entrance, visits, kind)


def _summarize(rounds, result, factor):
    """Add the tables to the report, and a problem for each floor that is missed. `factor` multiplies the floors."""
    rows = []
    for figure in (each for each in (*FIGURES.values(), WAIT) if each in rounds.seconds):
        seconds = rounds.seconds[figure]
        floor_s = factor * figure.floor_s
        measured = (f"{value:.1f} s" for value in (median(seconds), min(seconds), max(seconds)))
        rows.append((figure.label, str(len(seconds)), *measured, f"{floor_s:g} s", f"{factor * figure.goal_s:g} s"))
        if median(seconds) > floor_s or max(seconds) > 2 * figure.floor_s:
            result.problems.append(f"{figure.label} is above its floor")
    result.tables.append(report.Table("A machine dies", ("figure", "rounds", "median", "best", "worst", "floor", "goal"), rows))
    if rounds.switchovers:
        result.tables.append(report.Table("A switchover", ("database", "visits", "failed", "longest wait"), rounds.switchovers))
    if rounds.failed:
        result.facts["failed visits in a death"] = f"median {median(rounds.failed):g}, at most {max(rounds.failed)}"
    result.facts["acknowledged writes lost"] = f"PostgreSQL {rounds.lost['write']}, Redis {rounds.lost['job']}"
    if rounds.lost.total():
        result.problems.append("acknowledged writes were lost")


def main():
    """Run the rounds, and return 1 if a floor is missed."""
    events = [*FIGURES, "switchover"]
    parser = argparse.ArgumentParser(prog="python -m bench.pulled_plug", description=__doc__)
    parser.add_argument("--rounds", type=int, choices=range(1, 100), metavar="N", default=10, help="of each figure [default: 10]")
    parser.add_argument("--only", nargs="+", choices=events, default=events, help="the events to measure")
    parser.add_argument("--pgbench", action="store_true", help="run pgbench at full speed meanwhile, and double the floors")
    parser.add_argument("--direct", action="store_true", help="let the kernel connect tasks to PostgreSQL, as on installed nodes")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are stopped
    result = report.BenchReport("A pulled plug: three secured machines" + (" under pgbench" if given.pgbench else ""))
    with workspace.directory(None, result) as home, redirect_stdout(sys.stderr), ExitStack() as stack:
        rounds = Rounds(Site(stack, home, given.direct))
        rounds.kill_until([role for role in given.only if role in FIGURES], given.rounds, given.pgbench)
        for database in ("shop.db", "shop.redis") if "switchover" in given.only else ():
            if rounds.switch_over(database):
                result.problems.append(f"visits failed in a switchover of {database}")
    result.facts["connections to PostgreSQL"] = "redirected by the kernel" if rounds.site.has_cgroups else "through the relay"
    _summarize(rounds, result, 2 if given.pgbench else 1)
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
