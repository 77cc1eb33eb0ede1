"""Measures for how long fresh visitors are sent to a machine that was cut off. It needs Linux, root, BIND, curl and Chromium."""

from __future__ import annotations

import argparse
import signal
import sys
import time
from contextlib import ExitStack, redirect_stdout
from pathlib import Path
from typing import Final

from tests.docs.procedures.deployment import SERVES, open_site
from tests.docs.procedures.entrance import Entrance, Visit, visiting

from loggos.bench import report, workspace

FLOOR_S: Final = 30  # besides the TTL, like the goal
GOAL_S: Final = 15
TTL_S: Final = 5
CURL_PATIENCE_S: Final = 1
BROWSER_PATIENCE_S: Final = 6
BEFORE_S: Final = 5
AFTER_S: Final = 10  # beyond the floor
COLUMNS: Final = ("machine", "records changed after", "curl: last failed", "visits", "Chromium: last failed", "visits")


def last_failure_s(visits: list[Visit], cut_s: float) -> float:
    """Return how long after the cut the last visit began that was not served."""
    return max((each.began_s - cut_s for each in visits if not each.is_served), default=0)


def cut_off(entrance: Entrance, number: int) -> tuple[float, list[Visit], list[Visit], float]:
    """Unplug a machine under visitors. Return the time of the cut, the visits of both kinds, and when the records changed."""
    machine = entrance.site.nodes[number - 1]
    with (
        visiting(lambda: entrance.curl(CURL_PATIENCE_S)) as curls,
        visiting(lambda: entrance.chromium(BROWSER_PATIENCE_S), pause_s=1) as browsers,
    ):
        time.sleep(BEFORE_S)
        cut_s = time.monotonic()
        machine.destroy()
        entrance.await_named(*({1, 2, 3} - {number}))
        changed_s = time.monotonic()
        time.sleep(max(cut_s + FLOOR_S + TTL_S + AFTER_S - changed_s, 0))
    machine.plug_in()
    machine.start(until=SERVES)
    entrance.await_named(1, 2, 3)
    return cut_s, curls, browsers, changed_s


def main() -> int:
    """Cut off a follower, and then the leader."""
    parser = argparse.ArgumentParser(prog="python -m bench.dns_failover", description=__doc__)
    parser.add_argument("--data", type=Path, help="where the machines store their data")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are stopped
    result = report.BenchReport("DNS fail-over: three secured machines")
    rows = []
    with workspace.directory(given.data, result) as home, redirect_stdout(sys.stderr), ExitStack() as stack:
        entrance = Entrance(stack.enter_context(open_site(home)), stack, TTL_S)
        entrance.apply()
        entrance.await_named(1, 2, 3)
        for role in ("a follower", "the leader"):
            leader = entrance.leader()
            cut_s, curls, browsers, changed_s = cut_off(entrance, leader if role == "the leader" else leader % 3 + 1)
            curl_s = last_failure_s(curls, cut_s)
            browser_s = last_failure_s(browsers, cut_s)
            times = [f"{each:.1f} s" for each in (changed_s - cut_s, curl_s, browser_s)]
            rows.append((role, times[0], times[1], str(len(curls)), times[2], str(len(browsers))))
            if max(curl_s, browser_s) > FLOOR_S + TTL_S:
                result.problems.append(f"{role}: the floor is missed")
    result.facts["method"] = f"BIND as the primary and as a caching resolver, with a TTL of {TTL_S} s; times count from the cut"
    result.facts["target"] = f"no failed visit begins later than {FLOOR_S + TTL_S} s (floor), or {GOAL_S + TTL_S} s (goal)"
    result.tables.append(report.Table("A machine is cut off", COLUMNS, rows))
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
