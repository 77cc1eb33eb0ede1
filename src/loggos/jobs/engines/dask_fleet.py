"""Spans a submitted job over several nodes: a Dask scheduler in the job's coordinator, and Dask workers that are fleet tasks.

The coordinator writes its scheduler's address beside the job's ledger, and the workers follow that note to a coordinator that has
moved. Dask runs whatever its peers send, so every connection needs TLS with a certificate derived from the job's key, also
on loopback. Map output is stored in files, so that a coordinator's successor keeps all committed tasks.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import os
import sys
import threading
import time
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from typing import Any, Final, NoReturn

import dask
import distributed
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from loggos.base.addresses import join_address, split_address
from loggos.base.task_identity import task_cluster, task_hosts
from loggos.jobs.engines.dask import DaskEngine
from loggos.jobs.ledger.cluster import ClusterBackend
from loggos.jobs.records import JobError
from loggos.jobs.submitted import JOB_VARIABLE, delivered_key, is_submitted

SCHEDULER_NOTE: Final = "scheduler"  # the coordinator's task id, a space, and the address of its scheduler
FOLLOW_INTERVAL_S: Final = 1.0
_SETTINGS: Final = {
    "distributed.scheduler.http.routes": [],  # Dask always opens an HTTP port, which has no authentication
    "distributed.worker.http.routes": [],
    "distributed.scheduler.worker-ttl": "30s",  # after which a silent node's attempts run elsewhere; the default is 5 minutes
    "distributed.worker.profile.enabled": False,
}
_HTTP_ADDRESS: Final = "127.0.0.1:0"


def job_security(job_key: bytes) -> Any:
    """Return Dask's TLS settings for a job. All holders of its key derive the same certificate, and trust no other."""
    key = Ed25519PrivateKey.from_private_bytes(hmac.digest(job_key, b"dask tls", "sha256"))
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "Loggos job")])
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key()).serial_number(1)
    builder = builder.not_valid_before(datetime(2000, 1, 1, tzinfo=UTC)).not_valid_after(datetime(2999, 1, 1, tzinfo=UTC))
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    certificate = builder.sign(key, None).public_bytes(serialization.Encoding.PEM).decode()
    private = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    parts = {"cert": certificate, "key": private.decode()}
    files = {f"tls_{role}_{part}": text for role in ("client", "scheduler", "worker") for part, text in parts.items()}
    return distributed.Security(require_encryption=True, tls_ca_file=certificate, **files)


def _own_job() -> str:
    job = os.environ.get(JOB_VARIABLE, "")
    if not is_submitted(job) or "PORT" not in os.environ:
        raise JobError("the engine fleet is only for submitted jobs: use `loggos job submit --workers N`")
    return job


def _own_address() -> tuple[str, int]:
    """Return the host and the port on which this task listens."""
    advertised, inner = task_hosts()
    return inner if advertised == inner else os.environ["LOGGOS_HOST"], int(os.environ["PORT"])


def _url(host: str, port: int) -> str:
    return f"tls://{join_address(host, port)}"


class FleetDaskEngine(DaskEngine):
    """Runs task attempts on the job's own workers, through a scheduler in this process."""

    def __init__(self) -> None:
        job = _own_job()
        host, port = _own_address()
        security = job_security(delivered_key())
        dask.config.set(_SETTINGS)
        with ExitStack() as started:
            scheduler = distributed.LocalCluster(
                n_workers=0,
                host=host,
                scheduler_port=port,
                security=security,
                dashboard_address=_HTTP_ADDRESS,
                scheduler_kwargs={"dashboard": False},
                silence_logs=logging.CRITICAL,
            )
            started.callback(scheduler.close)
            advertised, inner = task_hosts()
            with closing(ClusterBackend(task_cluster())) as backend:
                backend.write_note(job, SCHEDULER_NOTE, f"{os.environ['LOGGOS_TASK']} {_url(advertised, port)}")
            super().__init__(_url(inner, port), shuffles=False, security=security)
            self._started = started.pop_all()

    def close(self) -> None:
        """Cancel all task attempts, and stop the scheduler."""
        super().close()
        self._started.close()


def run_worker(threads: int, memory_bytes: int) -> NoReturn:
    """Run `threads` attempts at a time for the job's coordinator, whichever that is, until this task is stopped.

    When the coordinator ends or moves, the process replaces itself by a fresh one. That also ends the attempts that it runs.
    """
    dask.config.set(_SETTINGS)
    logging.getLogger("distributed").setLevel(logging.ERROR)
    job = _own_job()
    with closing(ClusterBackend(task_cluster())) as backend:
        while not (note := backend.read_note(job, SCHEDULER_NOTE)):
            time.sleep(FOLLOW_INTERVAL_S)
        serving = _serve(note.partition(" ")[2], threads, memory_bytes)
        worker = threading.Thread(target=asyncio.run, args=(serving,), name="loggos-dask-worker", daemon=True)
        worker.start()
        while worker.is_alive() and backend.read_note(job, SCHEDULER_NOTE) in ("", note):
            time.sleep(FOLLOW_INTERVAL_S)
    sys.stderr.flush()
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])


async def _serve(scheduler: str, threads: int, memory_bytes: int) -> None:
    """Work for the scheduler at this address until the connection to it ends."""
    host, port = _own_address()
    advertised, inner = task_hosts()
    scheduler_host, scheduler_port = split_address(scheduler.removeprefix("tls://"))
    is_local = scheduler_host == advertised  # behind NAT, a machine may be unable to reach its own advertised address
    contact_host = inner if is_local else advertised
    worker = await distributed.Worker(
        _url(inner, scheduler_port) if is_local else scheduler,
        contact_address=None if advertised == inner else _url(contact_host, port),
        host=host,
        port=port,
        nthreads=threads,
        memory_limit=memory_bytes,
        security=job_security(delivered_key()),
        dashboard=False,
        dashboard_address=_HTTP_ADDRESS,
    )
    await worker.finished()
