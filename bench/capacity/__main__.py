"""Checks `loggos plan measure` and `loggos plan what-if` against an independent load generator. It needs PostgreSQL."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shutil
import signal
import sqlite3
import sys
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from bench.capacity.generator import AVAILABILITY, LATENCY_S, Tally, Visitors
from loggos import __version__
from loggos.base.errors import LoggosError
from loggos.bench import report, workspace
from loggos.testing import start_cluster

ERROR_MAX: Final = 0.25
USUAL_SHARE: Final = 0.9  # of one replica's measured capacity; the plan is asked about three times this load
LIVE_REPLICAS: Final = 3
LIVE_LOAD: Final = 1.6  # times one replica's capacity, so that a shift can reach the limit
DATASETTE: Final = "datasette==0.65.7"
_GUNICORN: Final = "exec python -m gunicorn --bind $LOGGOS_HOST:$PORT --worker-tmp-dir /dev/shm server:{name} {options}"
_DATABASE: Final = "[postgres.{name}-db]\nreplicas = 1\ncpu = 0.4\ncpu_limit = 0.4\n"


@dataclass(frozen=True, slots=True)
class Service:
    """A service with one bottleneck. The search for its capacity begins at `low_per_s`."""

    name: str
    label: str
    command: str
    keys: str = "requirements = false"
    path: str = "/"
    low_per_s: float = 20

    @classmethod
    def of_ours(cls, name: str, label: str, options: str, *, has_database: bool = False) -> Service:
        """Return a service that runs the application `name` of server.py."""
        keys = "requirements = false" + (f'\nuses = ["{name}-db"]\n' + _DATABASE.format(name=name) if has_database else "")
        return cls(name, label, _GUNICORN.format(name=name, options=options), keys)

    def table(self) -> str:
        """Return the service's part of the fleet file."""
        return (
            f'[service.{self.name}]\ncommand = "{self.command}"\nroute = "{self.name}.localhost"\nhealthy_after = 0\n'
            f'start_timeout = "5m"\nobjective = {{ availability = {AVAILABILITY}, latency = "{LATENCY_S}s" }}\n{self.keys}\n'
        )


SERVICES: Final = (
    Service(
        "cpu",
        "CPU: Datasette, at `cpu_limit = 0.25`",
        "exec datasette serve --immutable shop.db --host $LOGGOS_HOST --port $PORT",
        "cpu = 0.25\ncpu_limit = 0.25",
        "/shop/products/7.json",
        30,
    ),
    Service.of_ours("workers", "two synchronous workers that wait", "--workers 2"),
    Service.of_ours("lock", "a lock", "--threads 32"),
    Service.of_ours("pool", "a pool of three connections", "--threads 32", has_database=True),
    Service.of_ours("database", "a shared database, at `cpu_limit = 0.4`", "--threads 16", has_database=True),
)


class Experiment:
    """Measures one service, and tries what Loggos then says about it."""

    def __init__(self, service: Service, hosts: str, proxy: str, seconds: float, result: report.BenchReport) -> None:
        self._service = service
        self._hosts = hosts
        self._visitors = Visitors(proxy + service.path, f"{service.name}.localhost")
        self._seconds = seconds
        self._result = result

    async def run(self) -> tuple[str, ...]:
        """Return the service's row."""
        name = self._service.name
        await self._visitors.run(5, 3)
        measured = json.loads(await loggos(self._hosts, "plan", "measure", name, "--path", self._service.path, "--json"))
        advice = await self._try_advice(USUAL_SHARE * measured["requests_per_s"])
        print(f"{name}: {measured}\n{name}: {advice}", file=sys.stderr)
        await self._scale(1)
        actual = await self._visitors.highest_rate(self._service.low_per_s, self._seconds)
        live = "" if measured["limit"] == "shared" else await self._measure_live(actual)
        return self._service.label, f"{actual:.1f}", self._compared(measured, actual), measured["limit"], advice, live

    async def _try_advice(self, usual_per_s: float) -> str:
        await self._visitors.run(usual_per_s, self._seconds)
        answer = json.loads(await loggos(self._hosts, "plan", "what-if", "--load", "3x", "--json", codes=(0, 1)))
        need = next(each for each in answer["needs"] if each["headroom"]["service"] == self._service.name)
        if need["needed"] is None:
            tally = await self._try(4, need["load_per_s"])
            self._require(bool(need["bottleneck"]) and not tally.holds, "the plan names no count, and no true bottleneck")
            return f"{need['load_per_s']:.0f}/s: names {need['bottleneck']}; with 4, {tally}"
        count = need["needed"]
        enough, half = await self._try(count, need["load_per_s"]), await self._try(max(count // 2, 1), need["load_per_s"])
        self._require(enough.holds and not half.holds, f"{count} replicas: {enough}; half as many: {half}")
        return f"{need['load_per_s']:.0f}/s: with {count}, {enough}; with {count // 2}, {half}"

    async def _measure_live(self, actual: float) -> str:
        await self._try(LIVE_REPLICAS, actual, 5)

        async def measure() -> str:
            await asyncio.sleep(20)  # so that the history has the traffic
            return await loggos(self._hosts, "plan", "measure", self._service.name, "--json", codes=(0, 1))

        measuring = asyncio.ensure_future(measure())
        tally = await self._visitors.run(LIVE_LOAD * actual, 900, measuring)
        if not await measuring:
            self._require(False, "the live measurement has no result")
            return "no result"
        measured = json.loads(await measuring)
        self._require(measured["is_live"] and tally.missed <= 0.01 * tally.sent, f"during the live measurement, {tally}")
        return f"{self._compared(measured, actual)}; {tally}"

    async def _try(self, replicas: int, per_s: float, seconds: float = 0) -> Tally:
        await self._scale(replicas)
        await self._visitors.run(5 * replicas, 3)
        return await self._visitors.run(per_s, seconds or self._seconds)

    async def _scale(self, replicas: int) -> None:
        await loggos(self._hosts, "fleet", "scale", self._service.name, str(replicas))

    def _compared(self, measured: dict[str, Any], actual: float) -> str:
        error = measured["requests_per_s"] / actual - 1
        self._require(abs(error) <= ERROR_MAX, f"a measurement is off by {error:+.0%}")
        return f"{'at least ' if measured['is_lower_bound'] else ''}{measured['requests_per_s']:.1f} ({100 * error:+.0f} %)"

    def _require(self, holds: bool, otherwise: str) -> None:
        if not holds:
            self._result.problems.append(f"{self._service.name}: {otherwise}")


async def loggos(hosts: str, *words: str, codes: tuple[int, ...] = (0,)) -> str:
    """Run a command, and return its output. Raises LoggosError unless it exits with one of `codes`."""
    environment = {**os.environ, "LOGGOS_CLUSTER": hosts}
    process = await asyncio.create_subprocess_exec(sys.executable, "-m", "loggos", *words, env=environment, stdout=-1)
    output = (await process.communicate())[0].decode()
    if process.returncode not in codes:
        raise LoggosError(f"`loggos {' '.join(words)}` ended with {process.returncode}: {output}")
    return output


def _write_project(folder: Path, services: list[Service]) -> None:
    shutil.copy(Path(__file__).with_name("server.py"), folder)
    (folder / "requirements.txt").write_text(DATASETTE)
    (folder / "fleet.toml").write_text("\n".join(each.table() for each in services))
    with closing(sqlite3.connect(folder / "shop.db")) as shop, shop:
        shop.execute("CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, cents INTEGER)")
        shop.executemany("INSERT INTO products VALUES (?, ?, ?)", [(n, f"product {n}", 7 * n) for n in range(1_000)])


async def _run_all(experiments: list[Experiment]) -> list[tuple[str, ...]]:
    return await asyncio.gather(*(each.run() for each in experiments))


def main() -> int:
    """Run the command, and return its exit code."""
    names = [each.name for each in SERVICES]
    parser = argparse.ArgumentParser(prog="python -m bench.capacity", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=names, default=names, help="the services to run")
    parser.add_argument("--seconds", type=float, default=40, help="of each load")
    parser.add_argument("--together", action="store_true", help="run the services at the same time")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cluster is stopped
    chosen = [each for each in SERVICES if each.name in given.only]
    result = report.BenchReport("capacity: measurements and plans against an independent generator")
    result.facts["systems"] = f"Loggos {__version__} on one node; {DATASETTE}"
    result.facts["objective"] = f"{AVAILABILITY:.0%} of the requests within {1000 * LATENCY_S:.0f} ms"
    rows: list[tuple[str, ...]] = []
    for services in [chosen] if given.together else [[each] for each in chosen]:
        with workspace.directory(None, result) as home, start_cluster(1, fleet=True) as cluster:
            _write_project(home, services)
            print(asyncio.run(loggos(cluster.hosts, "fleet", "apply", "--timeout", "600", str(home))), file=sys.stderr)
            proxy = cluster.nodes[0]["proxy"]
            rows += asyncio.run(_run_all([Experiment(each, cluster.hosts, proxy, given.seconds, result) for each in services]))
    columns = ("bottleneck", "generator", "`plan measure`", "limit", "replicas for three times the load", "live measurement")
    result.tables.append(report.Table("Requests per second of one replica", columns, rows))
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
