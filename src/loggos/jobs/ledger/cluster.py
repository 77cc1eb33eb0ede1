"""Stores the progress logs (ledgers) of jobs on a cluster. Each entry is a znode, /loggos/jobs/ID/POSITION.

Apache ZooKeeper works as well. The entries are persistent znodes, so a running job survives a restart of the whole cluster.

On a secured cluster, a job's znodes have an ACL that admits only the user who started it. A kill is an entry like any other, so
only that user and administrators can kill the job.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import batched
from pathlib import Path
from typing import Any, Final

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, KazooException, NoAuthError, NodeExistsError, NoNodeError, SessionExpiredError
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.protocol.states import KeeperState
from kazoo.security import ACL, make_acl

from loggos.base.run_ahead import run_ahead
from loggos.base.task_identity import own_task, task_auth, task_ended_reason
from loggos.jobs.limits import CLUSTER_TIMEOUT_S, POLL_INTERVAL_S
from loggos.jobs.records import JobError
from loggos.protocols.node_discovery import discovering_client
from loggos.security.denials import ask_for_grant
from loggos.security.kazoo_tls import AdmissionCheck, check_times, kazoo_options, ssh_failure
from loggos.security.profile import Profile, find_profile

ROOT: Final = "/loggos/jobs"
_LISTENERS: Final = "/zookeeper/config/listeners"
_QUIET: Final = logging.Logger(__name__, logging.CRITICAL)
_READ_BATCH_MAX: Final = 500  # reads in flight
_DELETE_BATCH_MAX: Final = 200  # znodes that one multi deletes


class LedgerAccessError(JobError):
    """The exception for denied access to the znodes that store a job's progress, such as those of another user's job."""


class SessionBackend:
    """A store for the progress logs of jobs that uses a session of its caller. A request is retried for `timeout_s`."""

    def __init__(self, client: KazooClient, cluster: str, profile: Profile | None, timeout_s: float) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self.cluster = cluster
        self._running: tuple[str, object] | None = None  # the job, and the session of its ephemeral znode
        self._profile = profile
        self._acl: tuple[str, list[ACL]] | None = None  # the job that was last written to, and the ACL of its znode
        self._is_refused = False

    def _check_not_refused(self) -> None:
        if not self._is_refused:
            return
        if task := own_task(self.cluster):
            raise JobError(task_ended_reason(task)) from None
        if self._profile:
            what = f"the cluster at {self.cluster} refused the secret of {self._profile.user}"
            raise JobError(f"{what}: check the profile, or ask for `loggos user rotate`") from None

    def _call(self, request: Callable[..., Any], *given: Any, **named: Any) -> Any:
        until_s = time.monotonic() + self._timeout_s
        while (left_s := until_s - time.monotonic()) > 0:
            try:
                return request(*given, **named).get(timeout=left_s)
            except (ConnectionLoss, SessionExpiredError, KazooTimeoutError):
                self._check_not_refused()
                time.sleep(POLL_INTERVAL_S)
            except (NodeExistsError, NoNodeError):
                raise
            except KazooException as error:
                self._check_not_refused()
                if self._profile and isinstance(error, NoAuthError):
                    why = f"the job belongs to another user, or a grant is missing: {ask_for_grant(self._profile.user, 'jobs')}"
                    raise LedgerAccessError(f"{self._profile.user} may not use {given[0]}: {why}") from None
                raise JobError(
                    f"the cluster rejected a request for {given[0]} ({type(error).__name__}): check its ACL and disks"
                ) from None
        raise JobError(f"the cluster at {self.cluster} has not responded for {self._timeout_s:.0f} s: check its nodes")

    def _children(self, path: str) -> list[str]:
        try:
            return list(self._call(self._client.get_children_async, path))
        except NoNodeError:
            return []

    def jobs(self) -> list[str]:
        """Return the ids of the stored jobs. On a secured cluster, those of other users are left out."""
        jobs = self._children(ROOT)
        return jobs if self._profile is None else [job for job, may_read in run_ahead(self._may_read, jobs) if may_read()]

    def _may_read(self, job: str) -> bool:
        with suppress(LedgerAccessError, NoNodeError):
            self._call(self._client.get_acls_async, f"{ROOT}/{job}")
            return True
        return False

    def _create(self, job: str, name: str, data: bytes, *, may_add_job: bool, **options: bool) -> None:
        """Create the znode `name` with `data` below the znode of `job`.

        Raises NoNodeError if the job's znode is missing, unless `may_add_job` allows creating it too.
        """
        path = f"{ROOT}/{job}/{name}"
        if self._profile is None:
            self._call(self._client.create_async, path, data, makepath=may_add_job, **options)
            return
        own_acl = [make_acl("sasl", self._profile.user, all=True)]
        if may_add_job:
            self._call(self._client.ensure_path_async, ROOT)  # all users share it, so it must not get the owner's ACL
            with suppress(NodeExistsError):
                self._call(self._client.create_async, f"{ROOT}/{job}", acl=own_acl)
        # An entry takes the job's ACL, so that the owner can read what an administrator appends.
        if may_add_job or self._acl is None or self._acl[0] != job:
            self._acl = job, self._call(self._client.get_acls_async, f"{ROOT}/{job}")[0]
        if name == "0" and self._acl[1] != own_acl:  # the user who created the znode could read and kill the job
            raise LedgerAccessError(f"{ROOT}/{job} already exists and belongs to another user: give the job another id")
        self._call(self._client.create_async, path, data, acl=self._acl[1], **options)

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
            self._create(job, str(position), data, may_add_job=not position)
        except NodeExistsError:  # An earlier try whose response was lost may have created it.
            return bool(self._call(self._client.get_async, path)[0] == data)
        except NoNodeError:
            raise JobError(f"the job {job} was removed from the cluster: run it again") from None
        return True

    def mark_running(self, job: str) -> None:
        """Create an ephemeral znode that shows that this process is running the job."""
        self._create(job, "by-", b"", may_add_job=True, ephemeral=True, sequence=True)
        self._running = job, self._client.client_id

    def has_coordinator(self, job: str) -> bool:
        """Return whether a live process is running the job, as shown by its ephemeral znode."""
        return any(name.startswith("by-") for name in self._children(f"{ROOT}/{job}"))

    def write_note(self, job: str, name: str, text: str) -> None:
        """Store a text beside a job's progress log, under a `name` that is not a number. It is not signed."""
        try:
            self._create(job, name, text.encode(), may_add_job=True)
        except NodeExistsError:
            self._call(self._client.set_async, f"{ROOT}/{job}/{name}", text.encode())

    def read_note(self, job: str, name: str) -> str:
        """Return the text that `write_note` has stored, or "" if there is none."""
        try:
            return bytes(self._call(self._client.get_async, f"{ROOT}/{job}/{name}")[0]).decode(errors="replace")
        except NoNodeError:
            return ""

    def has_entries(self, job: str) -> bool:
        """Return whether a job's progress log has begun."""
        self._call(self._client.sync_async, ROOT)
        return self._call(self._client.exists_async, f"{ROOT}/{job}/0") is not None

    def delete(self, job: str) -> None:
        """Delete the znodes of a job's progress log, the last entry first, so that an interrupted deletion leaves a valid log."""
        names = sorted(self._children(f"{ROOT}/{job}"), key=lambda name: (len(name), name), reverse=True)
        for batch in batched([*[f"{ROOT}/{job}/{name}" for name in names], f"{ROOT}/{job}"], _DELETE_BATCH_MAX, strict=False):
            if any(isinstance(result, KazooException) for result in self._call(self._delete_together, *batch)):
                for path in batch:  # One is gone already, or else its own request reports why it stays.
                    with suppress(NoNodeError):
                        self._call(self._client.delete_async, path)

    def _delete_together(self, *paths: str) -> Any:
        transaction = self._client.transaction()
        for path in paths:
            transaction.delete(path)
        return transaction.commit_async()

    def kafka_address(self) -> str:
        """Return the address of the cluster's Kafka listener. Raises JobError if it has none."""
        text = self._call(self._client.get_async, _LISTENERS)[0].decode() if self._profile else self._client.command(b"conf")
        for line in text.splitlines():
            if line.startswith("kafka="):
                return str(line.removeprefix("kafka="))
        raise JobError(f"the cluster at {self.cluster} serves no topics: name brokers, as in kafka://HOST:9092/NAME")

    def close(self) -> None:
        """Leave the session open, because it belongs to the caller."""


class ClusterBackend(SessionBackend):
    """A store that keeps the progress logs of jobs in ZooKeeper znodes, so that a stopped job can be resumed.

    A request is retried for CLUSTER_TIMEOUT_S seconds, and then raises JobError. `profile`, or else $LOGGOS_PROFILE, supplies the
    TLS settings and credentials for a secured cluster.
    """

    def __init__(self, cluster: str, connect_s: float = 10, profile: Profile | Path | str | None = None) -> None:
        self.cluster = cluster
        found = find_profile(profile)
        options = kazoo_options(found) if found else {"auth_data": task_auth(cluster)}
        retry = {"max_tries": -1, "max_delay": 1}
        try:
            client = discovering_client(cluster, found, connection_retry=retry, logger=_QUIET, **options)
        except ValueError:
            raise self._unreachable() from None
        super().__init__(client, cluster, found, CLUSTER_TIMEOUT_S)
        self._client.add_listener(self._on_state_change)
        try:
            self._connect(connect_s)
        except BaseException:
            self.close()
            raise

    def _connect(self, timeout_s: float) -> None:
        """Wait for the first connection. Raises JobError after `timeout_s`, or as soon as the cluster refuses this client."""
        if reason := ssh_failure(self._profile):
            raise JobError(f"cannot connect to {self.cluster}: {reason}")
        admission = AdmissionCheck(self._client, self._profile)
        began_s = time.monotonic()
        connected = self._client.start_async()
        for at_s in check_times(timeout_s):
            if connected.wait(began_s + at_s - time.monotonic()):
                return
            self._check_not_refused()
            if refusal := admission.refusal(is_last=at_s == timeout_s):
                raise JobError(f"cannot connect to {self.cluster}: {refusal}")
        raise self._unreachable()

    def _unreachable(self) -> JobError:
        return JobError(
            f"cannot connect to a cluster at {self.cluster}: start one with `loggos up`, or name yours with --cluster"
        )

    def _on_state_change(self, _: str) -> None:
        # kazoo closes after AuthFailed, and from then on reports only that it is closed.
        self._is_refused |= self._client.client_state == KeeperState.AUTH_FAILED

    def close(self) -> None:
        """End the ZooKeeper session."""
        self._client.stop()
        self._client.close()
