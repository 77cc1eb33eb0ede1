"""`loggos bench console`: the CPU that ten open pages cost the nodes, beyond what they use while idle."""

from __future__ import annotations

import http.client
import json
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

import psutil

from loggos.bench import host_probe
from loggos.bench.clusters import NODES, ClusterError, free_base_port
from loggos.bench.report import BenchReport, Table
from loggos.cli.local_cluster.launcher_process import LauncherProcess, up_command
from loggos.client.transport import open_connection
from loggos.console.application import TOKEN_HEADER
from loggos.console.area import REFRESH_S
from loggos.host.processes import cpu_seconds, process_tree
from loggos.protocols.kafka.client import Kafka, raise_for_error
from loggos.security.profile import Profile, load_profile

PERCENT_MAX: Final = 3.0
TOPICS: Final = 20
PARTITIONS: Final = 3
PAGES: Final = (
    *("/", "/services", "/nodes", "/topics", "/topics/show?name=topic-0"),
    *("/groups", "/files", "/storage", "/znodes", "/members"),
)
_TIMEOUT_S: Final = 60


class Browser:
    """Requests pages as the console's script does."""

    def __init__(self, url: str, profile: Profile) -> None:
        self._address = urlsplit(url).netloc
        self._context = profile.ssl_context()
        self._token = "none"
        response = json.loads(self.request("/sign-in", urlencode({"user": profile.user, "secret": profile.secret})))
        if "error" in response:
            raise ClusterError(f"cannot sign in to the console: {response['error']}")
        self._token = response["token"]

    def request(self, path: str, form: str | None = None) -> bytes:
        """Return a page, or post a form. Raises ClusterError if the console shows a failure."""
        with closing(open_connection(self._address, self._context)) as connection:
            connection.sock.settimeout(_TIMEOUT_S)
            connection.request("POST" if form else "GET", path, form, {TOKEN_HEADER: self._token})
            response = connection.getresponse()
            body = response.read()
        if response.status != http.client.OK or response.getheader("Loggos-Sign-In") or b"data-failure" in body:
            raise ClusterError(f"the console cannot show {path}: {body[:500].decode(errors='replace')}")
        return body

    def refresh(self, pages: Sequence[str], rounds: int) -> None:
        """Request each page every REFRESH_S, spread evenly."""
        began_s = time.monotonic()
        for number, page in enumerate([*pages] * rounds, 1):
            self.request(page)
            time.sleep(max(began_s + number * REFRESH_S / len(pages) - time.monotonic(), 0))


def run(seconds: int, repeats: int, progress: Callable[[str], None]) -> BenchReport:
    """Start a secured cluster, and alternate `repeats` times between `seconds` without pages and as long with them."""
    report = BenchReport("console: node CPU for ten open pages", notes=host_probe.warnings())
    rounds = max(seconds // REFRESH_S, 1)
    with tempfile.TemporaryDirectory(prefix="loggos-bench-") as home:
        report.facts |= host_probe.machine_facts(Path(home))
        with LauncherProcess(up_command(Path(home), free_base_port(), "--secure")) as up:
            idle, busy = _measure(up.describe(), rounds, repeats, progress)
    report.facts["method"] = (
        f"`loggos up --secure` with {NODES} nodes and {TOPICS} empty topics of {PARTITIONS} partitions; one user requests "
        f"{len(PAGES)} different pages every {REFRESH_S} s; {repeats} × {rounds * REFRESH_S} s, alternating with idle periods"
    )
    _add_results(report, idle, busy)
    return report


def _measure(
    cluster: dict[str, Any], rounds: int, repeats: int, progress: Callable[[str], None]
) -> tuple[list[float], list[float]]:
    profile = load_profile(cluster["profile"])
    topics = [{"name": f"topic-{number}", "num_partitions": PARTITIONS, "replication_factor": NODES} for number in range(TOPICS)]
    with Kafka(cluster["nodes"][0]["kafka"], _TIMEOUT_S, profile) as kafka:
        for topic in kafka.any().ask("CreateTopics", {"topics": topics}).topics:
            raise_for_error(topic.error_code, f"cannot create {topic.name}", topic.error_message)
    browser = Browser(cluster["ui"], profile)
    processes = [process for node in cluster["nodes"] for process in process_tree(node["pid"])]
    idle: list[float] = []
    busy: list[float] = []
    for _ in range(repeats):
        browser.refresh(PAGES, 2)  # Opening the pages costs imports and connections, which keeping them open does not.
        busy.append(_percent_during(processes, lambda: browser.refresh(PAGES, rounds)))
        idle.append(_percent_during(processes, lambda: time.sleep(rounds * REFRESH_S)))
        progress(f"{busy[-1]:.1f} % of a core with pages, {idle[-1]:.1f} % idle")
    return idle, busy


def _percent_during(processes: Sequence[psutil.Process], period: Callable[[], None]) -> float:
    began_s = time.monotonic()
    before_s = sum(map(cpu_seconds, processes))
    period()
    return 100 * (sum(map(cpu_seconds, processes)) - before_s) / (time.monotonic() - began_s)


def _add_results(report: BenchReport, idle: list[float], busy: list[float]) -> None:
    costs = [with_pages - without for with_pages, without in zip(busy, idle, strict=True)]
    series = (("idle", idle, ""), ("with ten open pages", busy, ""), ("difference", costs, f"{PERCENT_MAX:g}"))
    rows: list[tuple[str, ...]] = [
        (name, f"{statistics.median(values):.1f} ({min(values):.1f}–{max(values):.1f})", limit) for name, values, limit in series
    ]
    report.tables.append(Table("The console", ("CPU of all nodes", "% of a core", "limit"), rows))
    if (cost := statistics.median(costs)) > PERCENT_MAX:
        report.problems.append(f"ten open pages cost {cost:.1f} % of a core, and the limit is {PERCENT_MAX:g}")
    report.data = {"idle_percent": idle, "pages_percent": busy}
