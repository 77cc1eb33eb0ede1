"""Backups in SeaweedFS and on OpenSSH's sshd, over a network that fails."""

from __future__ import annotations

import json
import random
import subprocess
import sys
from contextlib import closing

import psutil
import pytest

from loggos.backups.repository.repository import Repository, object_path
from loggos.backups.repository.repository_lock import RepositoryLock
from loggos.backups.repository.verify_and_prune import Verifier, prune
from loggos.backups.stores.store import DeleteDeniedError, StoreDeniedError, StoreError, StoreUnavailableError
from tests.backups.store_servers import HOST, Relay, S3Server, SftpServer
from tests.backups.test_end_to_end import running, webhdfs
from tests.backups.test_repository import NAMES, add_backup
from tests.cli.kit import environment, loggos
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.interop]
DATA = random.Random(1).randbytes(3_000_001)


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with S3Server(tmp_path_factory.mktemp("s3")).running() as server:
        yield server


@pytest.fixture(scope="module")
def sftp(tmp_path_factory):
    with SftpServer(tmp_path_factory.mktemp("sftp")).running() as server:
        yield server


@pytest.fixture(params=["s3", "sftp"])
def server(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def relay(server):
    with closing(Relay(server.port)) as relay:
        yield relay


def opened(access, **more):
    url, options = access
    return Repository(url, options=options | more)


def test_a_transfer_that_is_cut_or_garbled_is_repeated(server, relay):
    repository = opened(server.access("cut", relay.port))
    assert repository.names() == []
    relay.faults += [("cut", 500_000), ("cut", 0), ("flip", 500_000)]
    add_backup(repository, NAMES[0], DATA)
    assert not relay.faults
    relay.faults += [("cut", 500_000), ("flip", 500_000)]
    assert Verifier(repository).check(NAMES[:1]) == {NAMES[0]: []}
    assert not relay.faults
    prune(repository, 1)
    assert list(repository.sizes("objects").values()) == [len(DATA)]


@pytest.mark.parametrize("step", ["read", pytest.param("write", marks=pytest.mark.full)])
def test_a_transfer_that_stalls_is_repeated(server, relay, step):
    repository = opened(server.access(f"stall-{step}", relay.port), timeout_s=2)
    repository.write("file", DATA if step == "read" else b"")
    relay.faults += [("stall", 100_000)]
    if step == "write":
        relay.faults += [("stall", 0), ("stall", 2_500)]  # in the handshakes of the next connections
        repository.write("file", DATA)
    assert repository.read("file") == DATA and not relay.faults


def test_a_request_to_a_busy_server_is_repeated(s3):
    with closing(Relay(s3.port)) as relay:
        repository = opened(s3.access("busy", relay.port))
        repository.write("file", b"data")
        relay.faults += [("busy", 0)] * 2
        assert repository.read("file") == b"data" and not relay.faults


def test_an_outage_is_not_taken_for_damage(server, relay):
    repository = opened(server.access("outage", relay.port), retry_s=0.1)
    first, second = add_backup(repository, NAMES[0], DATA, b"small").pieces()
    relay.faults += [("down", 500_000)]
    with pytest.raises(StoreUnavailableError, match=r"cannot read objects/.*Check the network"):
        Verifier(repository).check(NAMES[:1])
    with pytest.raises(StoreUnavailableError):
        repository.object_sizes()
    repository = opened(server.access("outage"))
    repository.write(object_path(first.sha256), DATA[:-1])
    repository.remove(object_path(second.sha256))
    problems = Verifier(repository).check(NAMES[:1])[NAMES[0]]
    assert [problem.split(" ", 1)[1] for problem in problems] == ["fails its checksum", "is missing"]


def test_a_key_that_may_not_delete_blocks_neither_backups_nor_the_prune_of_another_key(server):
    appender = opened(server.access("append", may_delete=False))
    for name in NAMES[:2]:
        with RepositoryLock(appender, "backup"):
            add_backup(appender, name, name.encode())
    with pytest.raises(DeleteDeniedError, match="Prune with credentials that may delete"):
        prune(appender, 1)
    with RepositoryLock(appender, "backup"):
        add_backup(appender, NAMES[2], b"last")
    owner = opened(server.access("append"))
    assert prune(owner, 1).removed == NAMES[:2]
    assert not owner.entries("locks") and len(owner.sizes("objects")) == 1


def test_closing_leaves_no_connection(server, relay):
    connections = lambda: [each for each in psutil.Process().net_connections() if each.raddr == (HOST, relay.port)]
    with closing(opened(server.access("closed", relay.port))) as repository:
        assert repository.names() == [] and connections()
    wait_for(lambda: not connections())


def test_wrong_credentials_are_reported_as_such(server):
    wrong = {"secret": "wrong"} if isinstance(server, S3Server) else {"private_key": (server.folder / "host").read_text()}
    with pytest.raises(StoreDeniedError):
        opened(server.access("wrong"), **wrong).names()


@pytest.mark.parametrize(
    ("lines", "complaint"),
    [
        ("", "is unknown. If SHA256:.* `ssh-keyscan -p"),
        ("other {host}\n#{name} {host}", "is unknown"),
        ("{name} {owner}", "has changed"),
        ("{name} {host}\n@revoked * {host}", "is unknown"),
        ("*,!{name} {host}", "is unknown"),
        ("@cert-authority * {owner}\nother,{name} {second-host}", ""),
        ("[127.0.0.*]:* {host}", ""),
    ],
)
def test_the_host_key_must_be_known(sftp, tmp_path, lines, complaint):
    file = tmp_path / "known_hosts"
    keys = {name: sftp.public_key(name) for name in ("host", "second-host", "owner")}
    file.write_text(lines.format(name=f"[{HOST}]:{sftp.port}", **keys) + "\n")
    subprocess.run(["ssh-keygen", "-H", "-f", file], check=True, capture_output=True)  # as Debian stores them
    repository = opened(sftp.access("keys"), host_keys=[], known_hosts=str(file))
    if complaint:
        with pytest.raises(StoreError, match=complaint) as raised:
            repository.names()
        assert raised.type is StoreError
    else:
        assert repository.names() == []


def test_a_write_that_the_sftp_server_fails_is_reported(sftp):
    repository = opened(sftp.access("full", may_delete=False))
    repository.write("first", b"data")
    (sftp.folder / "backups/full/second").symlink_to("/dev/full")
    with pytest.raises(StoreError, match="check its free space"):
        repository.write("second", DATA[:100_000])


def test_gathered_options_work_without_the_users_variables_and_files(server, tmp_path):
    url, _ = server.access("gathered")
    program = f"import json, loggos.backups.stores.store as s; print(json.dumps(s.gather_options({url!r})))"
    variables = environment(**{"HOME": str(tmp_path)} | server.variables())
    output = subprocess.check_output([sys.executable, "-c", program], env=variables, text=True)
    options = json.loads(output)
    assert options.items() >= server.access("")[1].items() and str(server.folder) not in output
    Repository(url, options=options).write("file", b"data")
    assert opened(server.access("gathered")).read("file") == b"data"


@pytest.mark.parametrize("server", ["s3", pytest.param("sftp", marks=pytest.mark.full)], indirect=True)
def test_the_commands_back_up_and_restore_over_a_failing_network(server, relay, tmp_path):
    url, _ = server.access("commands", relay.port)
    variables = server.variables(relay.port, may_delete=False)
    with running(tmp_path / "old", 1) as cluster:
        webhdfs(cluster, "PUT", "/file", "CREATE", DATA * 7)
        relay.faults += [("cut", 3_000_000)] * 3
        assert b"Traceback" not in loggos("backup", url, "--unencrypted", "--cluster", cluster.zookeeper, **variables).stderr
    relay.faults += [("cut", 3_000_000)] * 3
    loggos("restore", url, "--data", str(tmp_path / "new"), "--nodes", "1", **variables)
    assert not relay.faults
    with running(tmp_path / "new", 1) as cluster:
        assert webhdfs(cluster, "GET", "/file", "OPEN").content == DATA * 7
    relay.faults += [("down", 1_000_000)]
    failed = loggos("backup", "verify", url, code=1, LOGGOS_STORE_RETRY_S="0.1", **variables)
    *progress, error = failed.stderr.decode().splitlines()
    assert "Check the network" in error and not failed.stdout and all("verifying" in line for line in progress), failed
