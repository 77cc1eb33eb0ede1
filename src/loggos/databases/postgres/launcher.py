"""The main process of a database's task. It prepares the data and the configuration, and then runs Patroni as its child."""

from __future__ import annotations

import json
import logging
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Any, Final

import msgspec
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException
from msgspec.structs import replace

from loggos.base.errors import LoggosError
from loggos.databases.postgres.archive.archive import Archive
from loggos.databases.postgres.archive.base_backups import BaseBackups
from loggos.databases.postgres.archive.uploader import Uploader
from loggos.databases.postgres.archive.waiting_segments import WaitingSegments
from loggos.databases.postgres.failover.detour import patroni_hosts
from loggos.databases.postgres.health.disk_guard import DiskGuard
from loggos.databases.postgres.health.probe import start_probe
from loggos.databases.postgres.health.refusals import Refusals
from loggos.databases.postgres.instance.bootstrap import checked, ensure_data
from loggos.databases.postgres.instance.configuration import local_configuration, shared_configuration
from loggos.databases.postgres.instance.instance import Instance
from loggos.databases.postgres.instance.keeper import PATRONI_FILE, Keeper
from loggos.databases.postgres.instance.modules import Extensions
from loggos.databases.postgres.instance.postmaster import end_clients, ending_clients, hasten_promotion, remove_stale_lock
from loggos.databases.postgres.instance.programs import DatabaseError, run, write_patient_isready
from loggos.databases.postgres.instance.upkeep import Upkeep
from loggos.databases.postgres.slots.threads import start_slot_threads
from loggos.databases.postgres.upgrades.upgrader import Upgrader
from loggos.fleet.managed.archive_status import STATUS_ZNODE, WANTED_ZNODE
from loggos.fleet.managed.postgres.names import VERSION_ZNODE, WARNINGS_ZNODE, archive_bucket
from loggos.host.process_role import show_role
from loggos.security.kazoo_tls import kazoo_options
from loggos.security.profile import Profile, load_profile

CHECK_S: Final = 1.0
LOG_END_S: Final = 2.0  # for the last lines of the log; an orphaned backend may keep its pipe open
_CLUSTER_CA: Final = "cluster-ca.pem"  # in the task's working directory
# Patroni's imports take a second, so they run while the data is prepared. If the launcher ends first, the input is empty.
_PATRONI_PROGRAM: Final = """import sys
from patroni import __main__, api, config_generator, ha
from patroni.dcs import zookeeper
if sys.stdin.read():
    __main__.main()
"""


def main() -> int:
    """Run the instance until SIGTERM or Patroni's end, and return the exit code."""
    if os.geteuid() == 0:
        raise DatabaseError("PostgreSQL must not run as root: restart this node's runner, which gives it another user")
    os.umask(0o077)
    instance = Instance.load()
    profile = load_profile(os.environ["LOGGOS_PROFILE"]) if instance.is_secured else None
    _discard_partial_clone(instance.data)
    remove_stale_lock(instance.data)
    publish = partial(_publish_value, instance.namespace, profile)
    archive = Archive(archive_bucket(instance.name))
    Uploader(archive).start()
    with connected(profile) as zookeeper:
        upgrader = Upgrader(instance, zookeeper, archive)
        instance = _with_version(upgrader.settle(), zookeeper)
        patroni = _load_patroni(profile)
        instance = checked(_with_version(ensure_data(instance, zookeeper, publish), zookeeper))
        _publish(instance, zookeeper)
        wanted = partial(_read, zookeeper, f"{instance.namespace}/{WANTED_ZNODE}")
        backups = BaseBackups(instance, archive, partial(publish, STATUS_ZNODE), lambda: int(wanted() or 0))
        backups.start()
        DiskGuard(instance, zookeeper, backups.retry).start()
        probe = start_probe(instance, partial(_write, zookeeper))
        upkeep = Upkeep(instance, Extensions(instance, partial(publish, WARNINGS_ZNODE)))
        upgrader.start(instance)
        waiting = WaitingSegments(instance.data)
        start_slot_threads(instance, zookeeper, probe.refusals)
        probe.refusals.listeners.append(partial(hasten_promotion, instance.data))
        _start_patroni(patroni, instance, profile)
        with _copying_log(patroni, probe.refusals):
            return _supervise(instance, upkeep, upgrader, patroni, probe.refusals, waiting)


@contextmanager
def connected(profile: Profile | None) -> Iterator[KazooClient]:
    """Yield a ZooKeeper client, as soon as the cluster has a quorum."""
    retry = {"max_tries": -1, "max_delay": 1}
    client = KazooClient(os.environ["LOGGOS_CLUSTER"], connection_retry=retry, **(kazoo_options(profile) if profile else {}))
    client.start(timeout=None)
    try:
        client.sync("/")
        yield client
    finally:
        client.stop()
        client.close()


def _read(zookeeper: KazooClient, path: str) -> bytes:
    return bytes(zookeeper.get(path)[0] or b"") if zookeeper.exists(path) else b""


def _write(zookeeper: KazooClient, path: str, data: bytes) -> None:
    zookeeper.ensure_path(path)
    zookeeper.set(path, data)


def _discard_partial_clone(data: Path) -> None:
    """pg_basebackup writes backup_label first and pg_control last. Patroni neither uses nor removes what lies between."""
    if (data / "backup_label").exists() and not (data / "global/pg_control").exists():
        shutil.rmtree(data)


def _with_version(instance: Instance, zookeeper: KazooClient) -> Instance:
    """Choose the major version of the database's data, whatever has been installed since, or the specification says."""
    own = instance.data / "PG_VERSION"
    present = int(own.read_bytes() if own.exists() else _read(zookeeper, f"{instance.namespace}/{VERSION_ZNODE}") or 0)
    return replace(instance, version=present or instance.postgres.version)


def _publish(instance: Instance, zookeeper: KazooClient) -> None:
    version = instance.data / "PG_VERSION"
    if version.exists():
        _write(zookeeper, f"{instance.namespace}/{VERSION_ZNODE}", version.read_bytes())
    path = f"{instance.namespace}/{instance.scope}/config"
    before = json.loads(_read(zookeeper, path) or "{}")
    if (after := shared_configuration(instance, before)) != before:
        _write(zookeeper, path, json.dumps(after).encode())


def _publish_value(namespace: str, profile: Profile | None, znode: str, value: object) -> None:
    with connected(profile) as zookeeper:
        _write(zookeeper, f"{namespace}/{znode}", msgspec.json.encode(value))


def _load_patroni(profile: Profile | None) -> subprocess.Popen[bytes]:
    """Return Patroni's process, which waits for `_start_patroni`."""
    variables = dict(os.environ)
    if profile is not None:
        authorities = os.path.abspath(_CLUSTER_CA)
        Path(authorities).write_text(profile.ca)
        variables |= {"SSL_CERT_FILE": authorities, "SSL_CERT_DIR": os.devnull}  # kazoo would accept any public certificate
    command = [sys.executable, "-c", _PATRONI_PROGRAM, str(PATRONI_FILE)]
    return subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stderr=subprocess.PIPE)


def _start_patroni(patroni: subprocess.Popen[bytes], instance: Instance, profile: Profile | None) -> None:
    zookeeper: dict[str, Any] = {"hosts": patroni_hosts(os.environ["LOGGOS_CLUSTER"].split(","), profile)}
    if profile is not None:
        authorities = os.path.abspath(_CLUSTER_CA)
        zookeeper |= {"use_ssl": True, "cacert": authorities, "auth_data": {"digest": f"{profile.user}:{profile.secret}"}}
    configuration = local_configuration(instance, zookeeper)
    configuration["postgresql"]["bin_name"] = {"pg_isready": str(write_patient_isready(instance.bin, Path.cwd()))}
    PATRONI_FILE.write_text(json.dumps(configuration, ensure_ascii=False))
    assert patroni.stdin is not None
    with suppress(BrokenPipeError), patroni.stdin:  # If Patroni has ended, its log says why.
        patroni.stdin.write(b"start")


@contextmanager
def _copying_log(patroni: subprocess.Popen[bytes], refusals: Refusals) -> Iterator[None]:
    """Pass on the log of Patroni and PostgreSQL. The copy has a file object of its own, whose lock cannot block the exit."""
    sink = open(sys.stderr.fileno(), "wb", closefd=False)  # noqa: SIM115
    copier = Thread(target=refusals.copy_log, args=(patroni.stderr, sink), daemon=True)
    copier.start()
    try:
        yield
    finally:
        copier.join(LOG_END_S)


def _supervise(
    instance: Instance,
    upkeep: Upkeep,
    upgrader: Upgrader,
    patroni: subprocess.Popen[bytes],
    log: Refusals,
    waiting: WaitingSegments,
) -> int:
    keeper = Keeper(instance, patroni.pid)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        while patroni.poll() is None and not upgrader.wants_stop:
            time.sleep(CHECK_S)
            end_clients(instance.data)
            keeper.check()
            waiting.restore_markers()
            upkeep.check(log.lines)
            if upkeep.cannot_start:
                raise DatabaseError(f"PostgreSQL does not start: {log.last_fatal or 'its reason is in the lines above'}")
    except KeyboardInterrupt:
        keeper.check(is_last=True)
        with ending_clients(instance.data):
            upkeep.hand_over()
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        with ending_clients(instance.data), suppress(DatabaseError):
            patroni.terminate()
            patroni.wait()
            # PostgreSQL still runs only if Patroni has crashed or is paused.
            run([instance.bin / "pg_ctl", "stop", "--mode=fast", "--timeout=600", "-D", instance.data])
    if upgrader.wants_stop:
        upgrader.has_stopped()
    return patroni.returncode


if __name__ == "__main__":
    show_role("database")
    logging.basicConfig(format="%(asctime)s %(levelname)s: %(message)s")
    try:
        sys.exit(main())
    except (LoggosError, OSError) as failure:
        sys.exit(str(failure))
    except KazooException as failure:
        sys.exit(f"the database's znodes cannot be used: {failure!r}")
