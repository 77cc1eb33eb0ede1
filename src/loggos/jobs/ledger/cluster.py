"""Stores the progress logs (ledgers) of jobs on a cluster. Each entry is a znode, /loggos/jobs/ID/POSITION.

Apache ZooKeeper works as well. The entries are persistent znodes, so a running job survives a restart of the whole cluster.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, KazooException, NodeExistsError, NoNodeError, SessionExpiredError
from kazoo.handlers.threading import KazooTimeoutError

from loggos.jobs.limits import CLUSTER_TIMEOUT_S, POLL_INTERVAL_S
from loggos.jobs.records import JobError

ROOT: Final = "/loggos/jobs"
_QUIET: Final = logging.Logger(__name__, logging.CRITICAL)
_READ_BATCH_MAX: Final = 500  # reads in flight


class ClusterBackend:
    """Stores the progress logs of jobs as znodes. Requests are retried for CLUSTER_TIMEOUT_S, and then raise JobError."""

    def __init__(self, cluster: str, connect_s: float = 10) -> None:
        self.cluster = cluster
        self._running: tuple[str, object] | None = None  # the job, and the session of its ephemeral znode
        try:
            self._client = KazooClient(cluster, connection_retry={"max_tries": -1, "max_delay": 1}, logger=_QUIET)
            self._client.start(connect_s)
        except (KazooTimeoutError, ValueError):
            raise JobError(
                f"cannot connect to a cluster at {cluster}: start one with `loggos up`, or name yours with --cluster"
            ) from None

    def _call(self, request: Callable[..., Any], *given: Any, **named: Any) -> Any:
        until_s = time.monotonic() + CLUSTER_TIMEOUT_S
        while (left_s := until_s - time.monotonic()) > 0:
            try:
                return request(*given, **named).get(timeout=left_s)
            except (ConnectionLoss, SessionExpiredError, KazooTimeoutError):
                time.sleep(POLL_INTERVAL_S)
            except (NodeExistsError, NoNodeError):
                raise
            except KazooException as error:
                raise JobError(
                    f"the cluster rejected a request for {given[0]} ({type(error).__name__}): check its ACL and disks"
                ) from None
        raise JobError(f"the cluster at {self.cluster} has not responded for {CLUSTER_TIMEOUT_S:.0f} s: check its nodes")

    def _children(self, path: str) -> list[str]:
        try:
            return list(self._call(self._client.get_children_async, path))
        except NoNodeError:
            return []

    def jobs(self) -> list[str]:
        """Return the ids of the jobs whose progress is stored on this cluster."""
        return self._children(ROOT)

    def read(self, job: str, first: int) -> list[bytes]:
        """Return the encoded entries of a job's progress log from position `first` on, with pipelined znode reads."""
        if not first:
            self._call(self._client.sync_async, ROOT)
        if self._running not in (None, (job, self._client.client_id)):
            self.mark_running(job)
        found: list[bytes] = []
        with suppress(NoNodeError):
            while True:
                paths = [f"{ROOT}/{job}/{first + len(found) + more}" for more in range(min(len(found) + 1, _READ_BATCH_MAX))]
                for path, pending in [(path, self._client.get_async(path)) for path in paths]:
                    has_arrived = pending.wait(POLL_INTERVAL_S) and pending.successful()
                    found.append((pending.value if has_arrived else self._call(self._client.get_async, path))[0])
        return found

    def write(self, job: str, position: int, data: bytes) -> bool:
        """Create the znode for the entry at `position` of a job's progress log.

        Return False if another entry is already there.
        """
        path = f"{ROOT}/{job}/{position}"
        try:
            self._call(self._client.create_async, path, data, makepath=not position)
        except NodeExistsError:  # An earlier try whose response was lost may have created it.
            return bool(self._call(self._client.get_async, path)[0] == data)
        except NoNodeError:
            raise JobError(f"the job {job} was removed from the cluster: run it again") from None
        return True

    def mark_running(self, job: str) -> None:
        """Create an ephemeral znode that shows that this process is running the job."""
        self._call(self._client.create_async, f"{ROOT}/{job}/by-", ephemeral=True, sequence=True, makepath=True)
        self._running = job, self._client.client_id

    def has_coordinator(self, job: str) -> bool:
        """Return whether a live process is running the job, as shown by its ephemeral znode."""
        return any(name.startswith("by-") for name in self._children(f"{ROOT}/{job}"))

    def delete(self, job: str) -> None:
        """Delete the znodes of a job's progress log, the last entry first, so that an interrupted deletion leaves a valid log."""
        names = sorted(self._children(f"{ROOT}/{job}"), key=lambda name: (len(name), name), reverse=True)
        for path in [*[f"{ROOT}/{job}/{name}" for name in names], f"{ROOT}/{job}"]:
            with suppress(NoNodeError):
                self._call(self._client.delete_async, path)

    def kafka_address(self) -> str:
        """Return the address of the cluster's Kafka listener. Raises JobError if it has none."""
        for line in self._client.command(b"conf").splitlines():
            if line.startswith("kafka="):
                return str(line.removeprefix("kafka="))
        raise JobError(f"the cluster at {self.cluster} serves no topics: name brokers, as in kafka://HOST:9092/NAME")

    def close(self) -> None:
        """End the ZooKeeper session."""
        self._client.stop()
        self._client.close()
