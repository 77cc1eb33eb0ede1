"""What a large object costs a node besides time: its memory, and the latency of Kafka, which shares its event loop."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import quantiles

from bench.s3.load import TIMEOUT_S, Request, digests
from bench.s3.systems import running_loggos
from loggos.bench.clusters import ClusterError
from loggos.bench.files.load import MB
from loggos.bench.report import Table
from loggos.bench.workspace import SuiteOptions
from loggos.host.processes import process_tree, rss_bytes

SAMPLE_GAP_S = 0.002


def _sample_during(work: Callable[[], object], sample: Callable[[], float]) -> list[float]:
    samples: list[float] = []
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(work)
        while not running.done() or len(samples) < 2:
            samples.append(sample())
            time.sleep(SAMPLE_GAP_S)
        running.result()
    return samples


def memory(home: Path, options: SuiteOptions) -> Table:
    """Measure the peak memory of the node that receives and then sends one object, on a fresh cluster for each size."""
    rows: list[tuple[str, ...]] = []
    for size in (int(100 * MB * options.share), int(1_000 * MB * options.share)):
        with running_loggos(home / "loggos") as loggos:
            processes = process_tree(loggos.nodes.pids()[0])
            resident_mb = partial(lambda each: sum(map(rss_bytes, each)) / MB, processes)
            peaks = [resident_mb()]
            for request in (Request("PUT", "large", size, signs_body=True), Request("GET", "large", size)):
                peaks.append(max(_sample_during(partial(loggos.s3.send, [request]), resident_mb)))
        rows.append((f"{size / MB:,.0f} MB", *[f"{peak:.0f}" for peak in peaks]))
    return Table("Resident memory of the serving node's processes, in MB", ("object", "before", "peak, PUT", "peak, GET"), rows)


def kafka(home: Path, options: SuiteOptions) -> Table:
    """Measure the latency of single records to a partition whose leader receives an upload."""
    from confluent_kafka import Producer
    from confluent_kafka.admin import AdminClient
    from confluent_kafka.cimpl import NewTopic

    size = int(1_000 * MB * options.share)
    digests(size)
    with running_loggos(home / "loggos") as loggos:
        admin = AdminClient({"bootstrap.servers": loggos.nodes.servers, "log_level": 0})
        admin.create_topics([NewTopic("bench", 1, replica_assignment=[[1, 2, 3]])])["bench"].result(TIMEOUT_S)
        producer = Producer({"bootstrap.servers": loggos.nodes.servers, "acks": "all", "linger.ms": 0, "log_level": 0})

        def produce_ms() -> float:
            errors: list[object] = []
            began_s = time.perf_counter()
            producer.produce("bench", bytes(100), on_delivery=lambda error, _: errors.append(error))
            producer.flush(TIMEOUT_S)
            if errors != [None]:
                raise ClusterError(f"a record was not acknowledged: {errors}")
            return (time.perf_counter() - began_s) * 1e3

        produce_ms()
        loads: dict[str, Callable[[], object]] = {
            "none": partial(time.sleep, 5 * options.share),
            "WebHDFS": partial(loggos.webhdfs.send, [Request("PUT", "file", size)]),
            "S3: CRC32, MD5, SHA-256": partial(loggos.s3.send, [Request("PUT", "object", size, signs_body=True)]),
        }
        rows: list[tuple[str, ...]] = []
        for name, load in loads.items():
            took_ms = _sample_during(load, produce_ms)
            percentiles = quantiles(took_ms, n=100, method="inclusive")
            rows.append((name, f"{len(took_ms):,}", f"{percentiles[49]:.1f}", f"{percentiles[98]:.1f}", f"{max(took_ms):.1f}"))
    title = f"Kafka's latency with acks=all during an upload of {size / MB:,.0f} MB, in ms"
    return Table(title, ("upload", "records", "p50", "p99", "max"), rows)
