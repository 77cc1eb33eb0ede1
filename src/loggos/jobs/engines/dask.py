"""Runs a job's tasks on a Dask cluster. Its workers need Loggos installed, and access to the job's input and working directory.

With Dask's P2P shuffle, all map and reduce tasks of a step form one Dask graph and are committed together. Map output crosses the
shuffle as an Arrow column, with the same bytes that shuffle files would hold. Dask may run a task twice, so counters travel with
the data and are counted once.

With `shuffle=files`, each task is submitted separately and map output is stored in files, so less work is lost when Dask's
scheduler fails. In both modes, mappers prefer the hosts that store their input blocks.
"""

from __future__ import annotations

import logging
import pickle
import time
from collections.abc import Iterable
from concurrent.futures import CancelledError
from contextlib import suppress
from itertools import groupby
from typing import Any, Final

import distributed
from distributed.comm import get_address_host
from msgspec.structs import replace

from loggos.jobs.engines import EndedAttempts, Engine
from loggos.jobs.engines.local import run_in_subprocess
from loggos.jobs.limits import CONNECT_S, LOGS_KEPT, SKIPPED_KEPT
from loggos.jobs.records import WHOLE, AttemptFailure, AttemptResult, JobError, TaskAttempt, sum_counters
from loggos.jobs.scheduler import AttemptKey, FreeSlot, key_of
from loggos.jobs.task_planner import map_tasks_of, reduce_task_of

_RESULT: Final = -1  # in place of a run's number, marks the row that holds the map task's result
# A client without a scheduler raises AttributeError.
_LOST: Final = OSError, CancelledError, distributed.client.ClosedClientError, AttributeError
Row = tuple[int, int, int, int, bytes]  # partition, map, run, frame, payload


class _Failed(Exception):
    """The exception that carries a task's AttemptFailure out of a Dask graph."""


def _supervised(task: TaskAttempt) -> AttemptResult | AttemptFailure:
    worker = distributed.get_worker()
    return run_in_subprocess(task, (worker.memory_manager.memory_limit or 0) // worker.state.nthreads)


def _attempt(task: bytes) -> AttemptResult | AttemptFailure:
    return _supervised(pickle.loads(task))


def _run_or_raise(task: TaskAttempt, runs: Iterable[list[bytes]] = ()) -> AttemptResult:
    result = _supervised(replace(task, in_memory_runs=tuple(runs)))
    if isinstance(result, AttemptFailure):
        raise _Failed(result)
    return result


def _frame(rows: list[Row]) -> Any:
    import pandas as pd
    import pyarrow as pa

    kinds = {**dict.fromkeys(("part", "map", "run", "frame"), "int64"), "payload": pd.ArrowDtype(pa.large_binary())}
    return pd.DataFrame({name: pd.Series([row[at] for row in rows], dtype=kind) for at, (name, kind) in enumerate(kinds.items())})


def _map(pickled: bytes) -> Any:
    task = pickle.loads(pickled)
    done = _run_or_raise(task)
    rows: list[Row] = []
    for run, (partition, payloads) in enumerate(done.carried):
        rows += [(partition, task.number, run, number, payload) for number, payload in enumerate(payloads)]
    return _frame([*rows, (0, task.number, _RESULT, 0, pickle.dumps(replace(done, carried=())))])


def _reduce(frame: Any, task: bytes) -> list[AttemptResult]:
    places = sorted(zip(frame["map"], frame["run"], frame["frame"], range(len(frame)), strict=True))
    payload = frame["payload"].array.__getitem__
    runs = [(run, [place[3] for place in own]) for (_, run), own in groupby(places, lambda place: place[:2])]
    maps = [pickle.loads(payload(rows[0])) for run, rows in runs if run == _RESULT]
    return [*maps, _run_or_raise(pickle.loads(task), [[*map(payload, rows)] for run, rows in runs if run != _RESULT])]


def _merge_results(*parts: list[AttemptResult]) -> AttemptResult:
    results = [done for part in parts for done in part]
    skipped = tuple([failure for done in results for failure in done.skipped][:SKIPPED_KEPT])
    logs = tuple([log for done in results for log in done.logs][:LOGS_KEPT])
    made = tuple([made for done in results for made in done.made])
    return AttemptResult(sum_counters([done.counters for done in results]), made, skipped=skipped, logs=logs)


def _preferring(workers: list[str]) -> dict[str, Any]:
    return {"workers": workers, "allow_other_workers": True} if workers else {}


def _preferred_workers(task: TaskAttempt, hosts: dict[str, str]) -> list[str]:
    """Return the Dask workers that run on a host that stores the map task's input block. `hosts` maps each worker to its host.

    If all workers qualify, the list is empty. A preference would gain nothing, and would make Dask assign the task immediately
    instead of waiting for a free worker.
    """
    near = [worker for worker, host in hosts.items() if host in task.hosts]
    return near if len(near) < len(hosts) else []


def _submit_step(client: Any, whole: TaskAttempt) -> Any:
    """Submit all tasks of one map-reduce step, described by `whole`, to Dask, and return a future for their combined result.

    Mappers are submitted one by one, so that each can prefer the hosts that store its input. The shuffle and the reducers have a
    higher priority, so that map output is consumed before it piles up in memory.
    """
    hosts = {worker: get_address_host(worker) for worker in client.nthreads()}
    maps = [
        client.submit(_map, pickle.dumps(task), pure=False, **_preferring(_preferred_workers(task, hosts)))
        for task in map_tasks_of(whole)
    ]
    try:
        return client.compute(_graph(whole, maps), priority=1)
    finally:
        for future in maps:
            future.release()


def _graph(whole: TaskAttempt, maps: list[Any]) -> Any:
    import dask.dataframe

    with dask.config.set({"dataframe.convert-string": False}):
        mapped = dask.dataframe.from_delayed(maps, meta=_frame([]), verify_meta=False)
        parts = mapped.set_index("part", divisions=list(range(whole.plan.reducers + 1)), shuffle_method="p2p").to_delayed()
    assert len(parts) == whole.plan.reducers
    reduced = [dask.delayed(_reduce)(part, pickle.dumps(reduce_task_of(whole, number))) for number, part in enumerate(parts)]
    return dask.delayed(_merge_results)(*reduced)


class DaskEngine(Engine):
    """Runs task attempts on the Dask cluster whose scheduler is at `address`. If that is empty, it starts a LocalCluster."""

    def __init__(self, address: str, shuffles: bool, workers: int = 0, security: Any = None) -> None:
        self._security = security
        self._address = address
        self.shuffles = shuffles
        self._workers = workers
        self._futures: dict[AttemptKey, tuple[Any, str]] = {}
        self._client = self._connect()

    def _connect(self) -> Any:
        own = {"n_workers": self._workers or None, "threads_per_worker": 1, "dashboard_address": "127.0.0.1:0"}
        try:
            if not self._address:
                return distributed.Client(set_as_default=False, silence_logs=logging.CRITICAL, **own)
            return distributed.Client(self._address, timeout=CONNECT_S, set_as_default=False, security=self._security)
        except (OSError, ValueError):
            raise JobError(
                f"cannot connect to the Dask scheduler at {self._address}: start it, or use another --engine"
            ) from None

    def free(self) -> list[FreeSlot]:
        """Return one (worker address, its host) entry for each Dask worker thread that is free to run a task.

        If the connection to Dask's scheduler is lost, return an empty list, and reconnect once no task attempt is outstanding.
        """
        with suppress(*_LOST):
            if self._client.status == "running":
                busy = [worker for _, worker in self._futures.values()]
                threads = self._client.nthreads()
                if not threads and not busy:  # An adaptive cluster starts workers only when tasks are waiting.
                    return [("", ())]
                free = [worker for worker, count in threads.items() for _ in range(count - busy.count(worker))]
                return [(worker, (get_address_host(worker),)) for worker in free]
        if not self._futures:
            self._client.close()
            self._client = self._connect()
        return []

    def start(self, task: TaskAttempt, worker: str) -> str:
        """Submit a task attempt to Dask, preferably to `worker`, and return the worker's name for display."""
        client = self._client
        future = None
        with suppress(*_LOST):
            if task.kind == WHOLE:
                future = _submit_step(client, task)
            else:
                future = client.submit(_attempt, pickle.dumps(task), pure=False, **_preferring([worker] if worker else []))
        self._futures[key_of(task)] = future, worker
        return "dask" if task.kind == WHOLE else worker

    def wait(self, seconds: float) -> EndedAttempts:
        """Wait up to `seconds` for task attempts to end, and return their results.

        If Dask's scheduler is lost, all of them fail.
        """
        until_s = time.monotonic() + seconds
        while True:
            is_lost = self._client.status != "running"
            ended = [key for key, (future, _) in self._futures.items() if is_lost or future is None or future.done()]
            if ended or time.monotonic() > until_s:
                return [(key, self._result(key, self._futures.pop(key)[0], is_lost)) for key in ended]
            time.sleep(0.01)

    def _result(self, key: AttemptKey, future: Any, is_lost: bool) -> AttemptResult | AttemptFailure:
        result: AttemptResult | AttemptFailure = AttemptFailure("the Dask scheduler was lost", key[0], is_transient=True)
        try:
            result = result if is_lost or future is None else future.result(CONNECT_S)
        except _Failed as failed:
            result = failed.args[0]
        except Exception as error:
            result = AttemptFailure(f"Dask raised {type(error).__name__}: {error}", key[0], is_transient=True)
        return result

    def stop(self, key: AttemptKey) -> None:
        """Cancel the task attempt whose `key` is (task name, attempt number)."""
        self._futures.pop(key, None)  # Dask cancels a future that has no references.

    def close(self) -> None:
        """Cancel all task attempts, and close the Dask client."""
        self._futures.clear()
        self._client.close()
