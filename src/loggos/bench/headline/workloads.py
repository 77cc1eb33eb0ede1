"""One round of each headline workload. Each takes a system and the round's seconds, and returns one sample for each figure."""

from __future__ import annotations

import asyncio
import base64
import os
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Awaitable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import uvloop

from loggos.base.limits import BENCH_POLL_S, BENCH_START_DEADLINE_S
from loggos.base.retrying import poll
from loggos.bench import etcd_load, failover, loadgen, local_site, workspace
from loggos.bench.etcd import EtcdCluster
from loggos.bench.failover_writers import WritersSpec
from loggos.bench.files import load as webhdfs
from loggos.bench.headline.results import Sample
from loggos.bench.headline.systems import SourceCluster, System
from loggos.bench.streams.peers import BROKERS, SCRAM
from loggos.bench.worker import LoadError
from loggos.protocols.kafka.client import Kafka
from loggos.security.kafka_settings import librdkafka_settings

if TYPE_CHECKING:
    from loggos.bench.streams.load import KafkaLoad

RAMP_S: Final = 0.1  # discarded while the clients, which start together, spread out
BEFORE_FAULT_S: Final = 0.5
IN_FLIGHT_S: Final = 0.2  # an acknowledgement this soon after a fault may have been sent before it
ETCD_SILENCE_S: Final = 0.1  # etcd holds a put that went to a dead leader for seconds, so a patient writer would add to the gap
SITE_ROUNDS: Final = 20  # in the time of which an idle site is watched once, because most of its checks run every 10 to 30 s
LARGE_FILE_MB_PER_S: Final = 200  # the size of the large file, per second of a round
FILES_DEADLINE_S: Final = 120.0


class _Meter:
    """Measures the period between its last two readings."""

    def __init__(self, system: System) -> None:
        self._cpu_s = system.cpu_clock()
        self._readings: list[tuple[float, float, float]] = []

    def read(self) -> float:
        """Take a reading, and return the servers' CPU seconds."""
        cpu_s = self._cpu_s()
        self._readings.append((time.perf_counter(), cpu_s, time.process_time()))
        return cpu_s

    def rate(self, operations: float) -> Sample:
        """Return the rate and the costs of the period's operations."""
        if not operations:
            raise LoadError("no operation completed within a round: raise --seconds")
        wall_s, cpu_s, generator_s = (after - before for before, after in zip(*self._readings[-2:], strict=True))
        return Sample(operations / wall_s, cpu_s / operations * 1e6, generator_s / operations * 1e6)


def _fresh_root() -> str:
    return f"/bench-{uuid.uuid4().hex[:8]}"


# --- coordination ---------------------------------------------------------------------------------------------------------------


def znodes(operation: str, clients: int, system: System, seconds: float, *, depth: int = 1, latency: str = "") -> list[Sample]:
    """Return operations per second, and the percentile that `latency` names, if any. etcd receives puts."""
    assert system.cluster is not None
    first = system.cluster.leader() if clients == 1 else 0  # a single client uses a follower
    spec = loadgen.LoadSpec(
        addresses=system.addresses[first:] + system.addresses[:first],
        operation=operation,
        clients=clients,
        depth=depth,
        warmup_s=RAMP_S,
        seconds=seconds,
        root=_fresh_root(),
    )
    connect: loadgen.Connect = etcd_load.connect_clients if isinstance(system.cluster, EtcdCluster) else loadgen.connect_clients
    if profile := system.profile:
        connect = partial(loadgen.connect_secured_clients, profile.ssl_context(), f"{profile.user}:{profile.secret}")
    meter = _Meter(system)
    result: dict[str, Any] = {}

    def on_event(event: dict[str, Any]) -> None:
        if event["event"] == "result":
            result.update(event)
        else:
            meter.read()

    uvloop.run(loadgen.run_load(spec, on_event, connect))
    return [meter.rate(result["operations"]), *([Sample(result[latency])] if latency else [])]


def leader_fault(system: System, seconds: float, *, is_pause: bool = False) -> list[Sample]:
    """Kill or pause the leader until writes resume, and return the longest gap in ms until that node has rejoined."""
    cluster = system.cluster
    assert cluster is not None
    spec = partial(WritersSpec, addresses=system.addresses, root=_fresh_root())
    if isinstance(cluster, EtcdCluster):
        writers = failover.WritersProcess(spec(silence_s=ETCD_SILENCE_S), etcd_load.__name__)
    else:
        writers = failover.WritersProcess(spec())
    inject, repair = (cluster.pause, cluster.resume) if is_pause else (cluster.kill, cluster.restart)
    try:
        writers.wait_acknowledged(time.monotonic() + BEFORE_FAULT_S)
        leader = cluster.leader()
        injected_at = time.monotonic()
        inject(leader)
        try:
            writers.wait_acknowledged(time.monotonic() + IN_FLIGHT_S)
        finally:
            repair(leader)
        cluster.wait_caught_up(leader)
        recovered_at = time.monotonic()
        writers.wait_acknowledged(recovered_at)
    finally:
        tally = writers.finish()
    if tally["acknowledged_writes_lost"] or tally["writes_done_twice"]:
        raise LoadError(f"acknowledged writes were lost or applied twice: {tally}")
    return [Sample(writers.longest_gap(injected_at, recovered_at) * 1e3)]


# --- streams --------------------------------------------------------------------------------------------------------------------


def _kafka_load(system: System, seconds: float) -> tuple[KafkaLoad, _Meter]:
    """Return a load, and a meter that it reads at the start and at the end of each measurement."""
    from loggos.bench.streams.load import KafkaLoad  # needs a Kafka client

    meter = _Meter(system)
    security = {**librdkafka_settings(system.profile), "sasl.mechanism": SCRAM} if system.profile else {}
    load = KafkaLoad(system.brokers, seconds, meter.read, security)
    load.topic_settings = system.topic_settings
    return load, meter


def unbatched(system: System, seconds: float) -> list[Sample]:
    """Return the records per second of producers that each have one record in flight."""
    load, meter = _kafka_load(system, seconds)
    topic = load.create_topic()
    sample = meter.rate(load.produce_unbatched(topic, 100).records)
    load.delete_topic(topic)
    return [sample]


def record_latency(system: System, seconds: float) -> list[Sample]:
    """Return the p50 and p99 in ms from producer to consumer, at 1,000 records per second."""
    load, meter = _kafka_load(system, seconds)
    done, latencies = load.produce_at_rate(1_000)
    cost = meter.rate(done.records)
    p50, p99 = (latencies[len(latencies) * percent // 100] * 1e3 for percent in (50, 99))
    return [Sample(p50, cost.cpu_us, cost.generator_cpu_us), Sample(p99)]


def bulk_records(size: int, system: System, seconds: float) -> list[Sample]:
    """Return the records per second of one producer, and then of one consumer of those records."""
    load, meter = _kafka_load(system, seconds)
    topic = load.create_topic()
    samples = [meter.rate(work(topic, size).records) for work in (load.produce, load.consume)]
    load.delete_topic(topic)
    return samples


def broker_kill(system: System, seconds: float) -> list[Sample]:
    """Kill a partition leader, and return the longest gap in ms between acknowledgements. Apache Kafka's broker stays dead."""
    load, _ = _kafka_load(system, BEFORE_FAULT_S)
    cluster = system.cluster
    if cluster is None:
        return [Sample(load.measure_failover_gap(lambda index: os.kill(system.pids()[index], signal.SIGKILL)) * 1e3)]
    gap_s = load.measure_failover_gap(lambda index: cluster.kill(index + 1))
    for node in range(1, BROKERS + 1):
        cluster.wait_caught_up(node)
    poll(lambda: _broker_count(system) == BROKERS, BENCH_START_DEADLINE_S, BENCH_POLL_S)
    return [Sample(gap_s * 1e3)]


def _broker_count(system: System) -> int:
    with Kafka(system.brokers, BENCH_START_DEADLINE_S, system.profile) as kafka:
        return len(kafka.brokers())


# --- files ----------------------------------------------------------------------------------------------------------------------


class _TimedNumbers:
    """Counts from 0 for some seconds, which start with the first number. So does the meter, after any TLS handshakes."""

    def __init__(self, meter: _Meter, seconds: float) -> None:
        self._meter = meter
        self._seconds = seconds
        self.count = 0

    def __iter__(self) -> Iterator[int]:
        self._meter.read()
        deadline_s = time.monotonic() + self._seconds
        while time.monotonic() < deadline_s:
            self.count += 1
            yield self.count - 1


def _access(system: System) -> webhdfs.Access:
    if system.profile is None:
        return webhdfs.PLAIN
    credentials = base64.b64encode(f"{system.profile.user}:{system.profile.secret}".encode()).decode()
    return webhdfs.Access(system.profile.ssl_context(), f"Authorization: Basic {credentials}\r\n")


def _metered(meter: _Meter, requests: Awaitable[None]) -> _Meter:
    meter.read()
    uvloop.run(asyncio.wait_for(requests, FILES_DEADLINE_S))
    meter.read()
    return meter


def small_files(system: System, seconds: float) -> list[Sample]:
    """Return the files of 10 KB per second that 32 clients write, and then read."""
    root = _fresh_root()
    access = _access(system)
    meter = _Meter(system)
    written = _TimedNumbers(meter, seconds)
    samples = []
    for op, numbers in (("CREATE", written), ("OPEN", _TimedNumbers(meter, seconds / 2))):
        paths = (f"{root}/{number % written.count}" for number in numbers)
        _metered(meter, webhdfs.transfer(system.webhdfs_port, op, paths, 10_000, 32, True, access))
        samples.append(meter.rate(numbers.count))
    _metered(meter, webhdfs.delete(system.webhdfs_port, root, access))
    return samples


def large_file(system: System, seconds: float) -> list[Sample]:
    """Return the MB per second at which one client writes a file, and then reads it."""
    path = _fresh_root()
    meter = _Meter(system)
    size_mb = max(1, round(seconds * LARGE_FILE_MB_PER_S))
    transfer = partial(webhdfs.transfer, system.webhdfs_port, paths=[path], size=size_mb * webhdfs.MB, clients=1)
    samples = [_metered(meter, transfer(op)).rate(size_mb) for op in ("CREATE", "OPEN")]
    _metered(meter, webhdfs.delete(system.webhdfs_port, path))
    return samples


def renames(clients: int, system: System, seconds: float) -> list[Sample]:
    """Return the renames per second of clients that each have one file. They use the leader's node, or the NameNode."""
    port = system.webhdfs_port
    if cluster := system.cluster:  # otherwise the elections would decide which system has the additional hop
        port += cluster.client_port(cluster.leader()) - cluster.base_port
    root = _fresh_root()
    paths = [f"{root}/{number}/file" for number in range(clients)]
    meter = _Meter(system)
    numbers = _TimedNumbers(meter, seconds)
    _metered(meter, webhdfs.transfer(port, "CREATE", paths, 0, clients))
    sample = _metered(meter, webhdfs.rename(port, paths, numbers)).rate(numbers.count)
    _metered(meter, webhdfs.delete(port, root))
    return [sample]


# --- the processes of Loggos ----------------------------------------------------------------------------------------------------


def idle(system: System, seconds: float) -> list[Sample]:
    """Return the CPU usage without clients, in per cent of a core."""
    cpu_s = system.cpu_clock()
    before_s = cpu_s()
    time.sleep(2 * seconds)
    return [Sample(100 * (cpu_s() - before_s) / (2 * seconds))]


def idle_site(system: System, seconds: float) -> list[Sample]:
    """Return the CPU usage in per cent of a core and the MiB of Loggos itself, without the databases and the application."""
    assert system.site is not None
    use = system.site.watch(SITE_ROUNDS * seconds)
    return [Sample(use[local_site.CPU, local_site.ALL]), Sample(use[local_site.MEMORY, local_site.ALL])]


def pulled_plug(system: System, seconds: float) -> list[Sample]:
    """Return the pause in commits, the longest wait of a visitor and the failed visits, when the primary's machine dies."""
    assert system.machines is not None
    system.machines.send("round")
    event = system.machines.receive()
    if not event:
        raise LoadError("the site has failed: its error is printed above")
    if event["lost"]:
        raise LoadError(f"{event['lost']} acknowledged writes were lost")
    return [Sample(value) for value in event["values"]]


def cold_start(system: System, seconds: float) -> list[Sample]:
    """Return the ms until another `loggos up` of the same code is ready, on an empty directory."""
    assert isinstance(system.cluster, SourceCluster)
    fresh = SourceCluster(system.cluster.directory / "fresh", system.cluster.source)
    with workspace.cleanup_on_exit([fresh]):
        return [Sample(fresh.start() * 1e3)]


def commands(system: System, seconds: float) -> list[Sample]:
    """Return the ms that `loggos --version` and `loggos status` take."""
    assert isinstance(system.cluster, SourceCluster)
    host, port = system.addresses[0]
    environment = {**os.environ, "PYTHONPATH": str(system.cluster.source)}
    samples = []
    for words in (["--version"], ["status", "--cluster", f"{host}:{port}"]):
        command = [sys.executable, "-m", "loggos", *words]
        began_s = time.perf_counter()
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=BENCH_START_DEADLINE_S)
        samples.append(Sample((time.perf_counter() - began_s) * 1e3))
        if done.returncode:
            raise LoadError(f"`loggos {words[0]}` exited with {done.returncode}: {done.stderr or done.stdout}")
    return samples
