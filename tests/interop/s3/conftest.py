"""The servers of test_sdks.py and test_commands.py. The run on MinIO shows that the tests expect nothing peculiar to Loggos."""

import json
from pathlib import Path

import pytest

from loggos.client.admin_api import AdminClient
from loggos.security.grants import Grant, Operation, ResourceType
from loggos.security.profile import load_profile
from loggos.testing import start_cluster
from tests.cli.kit import loggos
from tests.interop.minio.servers import MINIO, minio_server
from tests.interop.s3.kit import Shell, plain_relay


@pytest.fixture(
    scope="module", params=["TLS", *(pytest.param(kind, marks=pytest.mark.full) for kind in ("signed", "unsecured", "MinIO"))]
)
def server(request, tmp_path_factory):
    """The endpoint, an access key, and the CA if there is TLS. "signed" is a secured node that is reached over plain HTTP."""
    if request.param == "MinIO":
        if not MINIO:
            pytest.skip("MinIO is not installed: see tests/README.md")
        with minio_server(tmp_path_factory.mktemp("minio")) as minio:
            yield f"http://127.0.0.1:{minio.connection.port}", {"access_key_id": minio.key, "secret_access_key": minio.secret}, ""
        return
    with start_cluster(1, files=True, secure=request.param != "unsecured") as cluster:
        if request.param == "unsecured":
            yield cluster.s3[0], {"access_key_id": "made-up", "secret_access_key": "made-up-secret"}, ""
            return
        profile = load_profile(cluster.profile)
        admin = AdminClient(profile.consoles, profile)
        admin.call("users/add", name="alice")
        rights = (Operation.ALL, Operation.PUBLISH)
        admin.call("grants/change", add=[Grant("user:alice", ResourceType.FILE, "/", right, True) for right in rights])
        key = json.loads(loggos("access-key", "create", "alice", "--json", LOGGOS_PROFILE=cluster.profile).stdout)
        if request.param == "TLS":
            yield cluster.s3[0], key, profile.ca
        else:
            with plain_relay(cluster) as endpoint:
                yield endpoint, key, ""


@pytest.fixture
def user(server, tmp_path):
    """A shell whose bucket does not exist yet."""
    endpoint, key, ca = server
    shell = Shell(endpoint, key, tmp_path)
    shell.variables["AWS_REGION"] = "us-east-1"
    if ca:
        Path(shell.ca_file).write_text(ca)
    else:
        del shell.variables["AWS_CA_BUNDLE"], shell.variables["SSL_CERT_FILE"]
    return shell
