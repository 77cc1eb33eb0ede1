"""The rates of S3 requests, as shares of WebHDFS's rates for the same bytes, and compared with SeaweedFS or a release."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from statistics import median
from typing import Final, NamedTuple

from bench.s3.load import Request, S3Endpoint
from loggos.bench import rounds
from loggos.bench.files.load import MB
from loggos.bench.report import Table
from loggos.bench.workspace import SuiteOptions


class Workload(NamedTuple):
    """One row: `requests` of `size` bytes in each round. `goal` is a share of WebHDFS's rate."""

    name: str
    goal: float
    method: str
    size: int
    requests: int
    clients: int
    is_part: bool = False
    signs_body: bool = False


WORKLOADS: Final = (
    Workload("GET 64 MB", 0.9, "GET", 64 * MB, 6, 1),
    Workload("GET 10 KB", 0.7, "GET", 10_000, 3_000, 32),
    Workload("PUT 10 KB", 0.7, "PUT", 10_000, 1_500, 32),
    Workload("part of 8 MB: CRC32, MD5", 0.25, "PUT", 8 * MB, 8, 4, is_part=True),
    Workload("part of 8 MB: CRC32, MD5, SHA-256", 0.2, "PUT", 8 * MB, 8, 4, is_part=True, signs_body=True),
    Workload("PUT 8 MB: CRC32, MD5", 0.25, "PUT", 8 * MB, 8, 4),
    Workload("PUT 8 MB: CRC32, MD5, SHA-256", 0.2, "PUT", 8 * MB, 8, 4, signs_body=True),
)
FILES_PER_READER: Final = 2
ByRound = dict[str, list[float]]  # by the endpoint's label


def _prepare(endpoint: S3Endpoint, workload: Workload, count: int, round_number: int) -> list[Request]:
    """Return the requests of one round. Every write has a key of its own, so that no round pays for another's deletions."""
    prefix = f"{endpoint.label}/{WORKLOADS.index(workload)}"
    if workload.method == "GET":
        keys = [f"{prefix}/{number}" for number in range(min(workload.clients * FILES_PER_READER, count))]
        if not round_number:
            endpoint.send([Request("PUT", key, workload.size) for key in keys], workload.clients)
        return [Request("GET", keys[number % len(keys)], workload.size) for number in range(count)]
    whole = Request("PUT", f"{prefix}/{round_number}", workload.size, signs_body=workload.signs_body)
    if workload.is_part:
        return endpoint.parts(whole, count)
    return [whole._replace(key=f"{whole.key}/{number}") for number in range(count)]


def _run(workload: Workload, endpoints: Sequence[S3Endpoint], options: SuiteOptions) -> tuple[str, ByRound, ByRound]:
    """Return the unit of a workload's rates, the rates, and the servers' CPU seconds."""
    count = max(int(workload.requests * options.share), 1)
    amount, unit = (count * workload.size / MB, "MB/s") if workload.size > MB else (count, "requests/s")
    rates = defaultdict[str, list[float]](list)
    cpu_s = defaultdict[str, list[float]](list)
    for turn, endpoint in enumerate(rounds.in_turns(endpoints, 1 + options.repeats)):
        round_number = turn // len(endpoints)
        requests = _prepare(endpoint, workload, count, round_number)
        rounds.quiesce(endpoint.cpu_s, 0.1)
        outcome = endpoint.send(requests, workload.clients)
        if round_number:  # the first round warms up
            rates[endpoint.label].append(amount / outcome.wall_s)
            cpu_s[endpoint.label].append(outcome.cpu_s)
    return unit, rates, cpu_s


def compare(ours: S3Endpoint, released: S3Endpoint, options: SuiteOptions) -> Table:
    """Run all workloads on this checkout and on a released commit."""
    rows = []
    for workload in WORKLOADS:
        _, rates, cpu_s = _run(workload, (ours, released), options)
        rows.append((workload.name, *[rounds.ratio(each[ours.label], each[released.label]) for each in (rates, cpu_s)]))
        options.progress(", ".join(rows[-1]))
    return Table(f"As a share of {released.label}, with TLS and an access key", ("request", "rate", "server CPU"), rows)


def measure(title: str, endpoints: Sequence[S3Endpoint], options: SuiteOptions) -> Table:
    """Run all workloads on `endpoints`, which are WebHDFS, our S3 and any other servers."""
    webhdfs, s3, *_ = labels = [each.label for each in endpoints]
    rows = []
    for workload in WORKLOADS:
        unit, rates, cpu_s = _run(workload, endpoints, options)
        shares = rounds.ratio(rates[s3], rates[webhdfs]), f"{workload.goal:g}×", rounds.ratio(cpu_s[s3], cpu_s[webhdfs])
        rows.append((f"{workload.name}, in {unit}", *[f"{median(rates[label]):,.0f}" for label in labels], *shares))
        options.progress(f"{title}, {workload.name}: {shares[0]}")
    return Table(title, ("request", *labels, "rate, S3 ÷ WebHDFS", "goal", "server CPU, S3 ÷ WebHDFS"), rows)
