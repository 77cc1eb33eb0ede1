"""Stock S3 clients with their default settings on a secured cluster, as a user whose only grant is on the bucket."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from loggos.client.admin_api import AdminClient
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.security.grants import Grant, Operation, ResourceType
from loggos.security.profile import load_profile
from loggos.testing import start_cluster
from tests.cli.kit import DEADLINE_S, loggos
from tests.files.s3.kit import boto_client
from tests.interop.s3 import tools
from tests.interop.s3.kit import TREE, Shell, plain_relay
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.interop]
PROGRAMS = str(Path(__file__).with_name("programs.py"))


@pytest.fixture(scope="module")
def cluster():
    with start_cluster(3, files=True, secure=True) as running:
        yield running


@pytest.fixture(scope="module")
def admin(cluster):
    profile = load_profile(cluster.profile)
    return AdminClient(profile.consoles, profile)


@pytest.fixture(scope="module")
def key(cluster, admin):
    admin.call("users/add", name="alice")
    return json.loads(loggos("access-key", "create", "alice", "--json", LOGGOS_PROFILE=cluster.profile).stdout)


@pytest.fixture
def shell(cluster, admin, key, tmp_path):
    shell = Shell(cluster.s3[0], key, tmp_path)
    Path(shell.ca_file).write_text(load_profile(cluster.profile).ca)
    admin.call("grants/change", add=[Grant("user:alice", ResourceType.FILE, f"/{shell.bucket}", Operation.ALL, True)])
    with closing(boto_client(shell.endpoint, shell.key, shell.secret, verify=shell.ca_file)) as client:
        client.create_bucket(Bucket=shell.bucket)
    return shell


@pytest.fixture
def plain_endpoint(cluster):
    with plain_relay(cluster) as endpoint:
        yield endpoint


@pytest.mark.parametrize("client", ["boto3", "s3fs", "obstore", "polars", "pyarrow", "deltalake"])
def test_a_library(shell, client):
    shell.run(sys.executable, PROGRAMS, f"use_{client}")


@pytest.mark.full
@pytest.mark.parametrize("client", ["duckdb", "mlflow", "django"])
def test_a_library_of_the_separate_environment(shell, client):
    shell.run(tools.PYTHON, PROGRAMS, f"use_{client}")


@pytest.mark.full
@pytest.mark.parametrize("client", ["boto3", "pyarrow"])
def test_a_library_without_tls(shell, plain_endpoint, client):
    shell.variables["AWS_ENDPOINT_URL"] = plain_endpoint
    shell.run(sys.executable, PROGRAMS, f"use_{client}")


@pytest.mark.full
def test_the_aws_cli(shell):
    aws = tools.AWS, "--endpoint-url", shell.endpoint, "s3"
    url = f"s3://{shell.bucket}"
    shell.write_tree("in")
    shell.run(*aws, "sync", "in", f"{url}/first")
    shell.run(*aws, "mv", "--recursive", f"{url}/first", f"{url}/second")
    shell.run(*aws, "sync", f"{url}/second", "out")
    assert shell.has_tree("out") and shell.run(*aws, "sync", f"{url}/second", "out") == b""
    assert shell.run(*aws, "ls", url).split() == [b"PRE", b"second/"]
    shell.run(*aws, "rb", "--force", url)


def test_rclone(shell, cluster):
    del shell.variables["AWS_CA_BUNDLE"]  # rclone 1.60 does not start with it
    settings = {"TYPE": "s3", "PROVIDER": "Other", "ENDPOINT": shell.endpoint}
    settings |= {"ACCESS_KEY_ID": shell.key, "SECRET_ACCESS_KEY": shell.secret}
    shell.variables |= {f"RCLONE_CONFIG_LOGGOS_{name}": value for name, value in settings.items()}
    remote = f"loggos:{shell.bucket}"
    shell.write_tree("in")
    shell.run("rclone", "sync", "in", remote)
    os.utime(shell.folder / "in/a.txt", (1e9, 1e9))
    shell.run("rclone", "sync", "in", remote)  # copies the object onto itself, with other metadata
    shell.run("rclone", "check", "in", remote)
    shell.run("rclone", "copy", remote, "out")
    assert shell.has_tree("out") and (shell.folder / "out/a.txt").stat().st_mtime == 1e9
    fs = LoggosFileSystem(profile=cluster.profile)
    fs.pipe(f"/{shell.bucket}/native", b"has no MD5")
    shell.run("rclone", "copy", f"{remote}/native", "out")
    shell.run("rclone", "rcat", f"{remote}/parts", stdin=bytes(6 << 20))
    assert fs.cat(f"/{shell.bucket}/parts") == bytes(6 << 20)
    shell.run("rclone", "purge", remote)
    assert not fs.exists(f"/{shell.bucket}")


@pytest.mark.parametrize("has_tls", [pytest.param(True, marks=pytest.mark.full), False], ids=["TLS", "signed chunks"])
def test_restic(shell, plain_endpoint, has_tls):
    del shell.variables["AWS_DEFAULT_REGION"]  # so that it asks for the bucket's location
    repository = f"s3:{shell.endpoint if has_tls else plain_endpoint}/{shell.bucket}/repository"
    shell.variables |= {"RESTIC_REPOSITORY": repository, "RESTIC_PASSWORD": "password"}
    shell.write_tree("in")
    for command in ("init", "backup in", "check --read-data", "restore latest --target out", "forget latest --prune"):
        shell.run("restic", *command.split())
    assert shell.has_tree("out/in")


def test_pgbackrest(shell):
    node = urlsplit(shell.endpoint)
    settings = {
        "TYPE": "s3", "PATH": "/repository", "S3_BUCKET": shell.bucket, "S3_ENDPOINT": "localhost", "S3_REGION": "us-east-1",
        "S3_URI_STYLE": "path", "S3_KEY": shell.key, "S3_KEY_SECRET": shell.secret, "STORAGE_PORT": str(node.port),
        "STORAGE_CA_FILE": shell.ca_file,
    }  # fmt: skip
    shell.variables |= {f"PGBACKREST_REPO1_{name}": value for name, value in settings.items()}
    pgbackrest = "pgbackrest", "--no-config"
    for name, content in TREE.items():
        shell.run(*pgbackrest, "repo-put", name, stdin=content)
        assert shell.run(*pgbackrest, "repo-get", name) == content
    assert set(shell.run(*pgbackrest, "repo-ls", "--recurse").decode().splitlines()) == {"a", *TREE}
    shell.run(*pgbackrest, "repo-rm", "--recurse", "a")
    assert shell.run(*pgbackrest, "repo-ls") == b"a.txt\n"


@pytest.mark.full
def test_four_deltalake_writers_lose_no_commit_when_a_node_is_killed(shell, cluster):
    append = sys.executable, PROGRAMS, "append_to_delta"
    shell.run(*append, "creator", "1", shell.endpoint)
    outputs = [shell.folder / f"writer-{number}" for number in range(4)]
    acknowledged = lambda: [row for output in outputs for row in output.read_text().split()]
    leader = cluster.leader()
    with ExitStack() as stack:
        stack.callback(cluster.faults.heal)
        writers = []
        for number, output in enumerate(outputs):
            words = *append, str(number), "15", *(cluster.s3 * 2)[number : number + 3]
            writer = subprocess.Popen(words, stdout=stack.enter_context(output.open("w")), env=shell.variables)
            writers.append(stack.enter_context(writer))
            stack.callback(writer.kill)
        wait_for(lambda: outputs[leader - 1].read_text().count("\n") >= 3)
        cluster.faults.kill(leader)
        assert [writer.wait(DEADLINE_S) for writer in writers] == [0] * 4
        shell.variables["AWS_ENDPOINT_URL"] = cluster.s3[leader % 3]
        rows = shell.run(sys.executable, PROGRAMS, "print_delta_rows").decode().split()
    assert len(acknowledged()) == 60 and set(acknowledged()) <= set(rows) and len(rows) == len(set(rows))
