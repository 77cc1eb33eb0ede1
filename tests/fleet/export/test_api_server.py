"""A real Kubernetes API server validates the export in a dry run. No pod is started."""

from __future__ import annotations

import json
import secrets
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from loggos.fleet.export.bundle import DATABASES_NAME, MANIFESTS_NAME, export
from loggos.fleet.fleet_file.reader import read_fleet_file
from tests.fleet.export.test_export import AWKWARD
from tests.fleet.fleet_file.test_reader import EVERY_KEY
from tests.reserved_ports import free_ports
from tests.waiting import wait_for

pytestmark = pytest.mark.full

EXAMPLES = sorted(Path(__file__).parents[3].glob("examples/*/fleet.toml"))
Apply = Callable[[str], subprocess.CompletedProcess[str]]


@contextmanager
def server(folder: Path, program: str, **flags: object) -> Iterator[subprocess.Popen[bytes]]:
    command = [program, *(f"--{name.replace('_', '-')}={value}" for name, value in flags.items())]
    with (folder / f"{program}.log").open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log, cwd=folder) as process:
        try:
            yield process
        finally:
            process.kill()


def write_credentials(folder: Path, port: int) -> None:
    """Write the server's key and token file, and the kubeconfig of its only user."""
    token = secrets.token_hex()
    key = ec.generate_private_key(ec.SECP256R1())
    (folder / "accounts.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()))
    (folder / "tokens.csv").write_text(f"{token},test,test,system:masters\n")
    cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(folder / "apiserver.crt")}
    config = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "default"}}],
    }
    (folder / "kubeconfig").write_text(json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "test", **config}))


@pytest.fixture(scope="module")
def apply(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Apply]:
    """Applies manifests in a dry run to an API server on loopback. A warning counts as an error."""
    if not all(map(shutil.which, ("etcd", "kube-apiserver", "kubectl"))):
        pytest.skip("etcd, kube-apiserver and kubectl are not all on the PATH; see tests/README.md")
    folder = tmp_path_factory.mktemp("kubernetes")
    port, *etcd_ports = free_ports(3)
    clients, peers = (f"http://127.0.0.1:{each}" for each in etcd_ports)
    write_credentials(folder, port)

    def kubectl(*words: str, text: str = "") -> subprocess.CompletedProcess[str]:
        command = ["kubectl", f"--kubeconfig={folder}/kubeconfig", f"--cache-dir={folder}/cache", "--warnings-as-errors", *words]
        return subprocess.run(command, input=text, capture_output=True, text=True, timeout=120, check=False)

    urls = {"listen_client_urls": clients, "advertise_client_urls": clients, "listen_peer_urls": peers}
    urls |= {"initial_advertise_peer_urls": peers, "initial_cluster": f"default={peers}"}
    flags = {"bind_address": "127.0.0.1", "advertise_address": "127.0.0.1", "secure_port": port, "etcd_servers": clients}
    flags |= {"cert_dir": folder, "token_auth_file": "tokens.csv", "endpoint_reconciler_type": "none"}
    flags |= {"service_account_key_file": "accounts.key", "service_account_signing_key_file": "accounts.key"}
    flags |= {"service_account_issuer": "test", "service_cluster_ip_range": "10.96.0.0/24"}
    with ExitStack() as stack:
        servers = [stack.enter_context(server(folder, "etcd", **urls))]
        servers.append(stack.enter_context(server(folder, "kube-apiserver", **flags)))

        def is_ready() -> bool:
            assert all(each.poll() is None for each in servers), f"a server has exited: see the logs in {folder}"
            return kubectl("get", "--raw", "/readyz").returncode == 0 and kubectl("get", "namespace", "default").returncode == 0

        wait_for(is_ready, "the API server", deadline_s=240)
        yield lambda text: kubectl("apply", "--dry-run=server", "--validate=strict", "-f", "-", text=text)


def exported(path: Path) -> str:
    return export(read_fleet_file(path), Path("out")).files[MANIFESTS_NAME]


@pytest.mark.parametrize("path", [*EXAMPLES, EVERY_KEY, AWKWARD], ids=lambda path: f"{path.parent.name}/{path.name}")
def test_the_export_is_accepted(apply: Apply, path: Path) -> None:
    text = exported(path)
    done = apply(text)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("created (server dry run)") == text.count("\n---\n") + 1


def test_a_redis_is_accepted(apply: Apply, tmp_path: Path) -> None:
    (tmp_path / "fleet.toml").write_text("[redis.jobs]")
    done = apply(export(read_fleet_file(tmp_path), Path("out")).files[DATABASES_NAME])
    assert done.stdout.count("created (server dry run)") == 2, done.stderr


@pytest.mark.parametrize(
    ("right", "wrong", "complaint"),
    [
        ("readinessProbe:", "readynessProbe:", "unknown field"),
        ('"1536Mi"', '"1536MiB"', "quantities must match"),
        ('"30 2 * * *"', '"30 2 * * 7"', "spec.schedule"),
        ("Europe/Berlin", "Europe/Berlim", "spec.timeZone"),
        ("  name: report\n", f"  name: {'r' * 53}\n", "no more than 52"),
        ("  name: cache\n", "  name: my_cache\n", "metadata.name"),
        ("value: 'false'", "value: false", "cannot unmarshal bool"),
        ("terminationGracePeriodSeconds: 22", "terminationGracePeriodSeconds: 9", "preStop.sleep"),
    ],
)
def test_a_planted_mistake_is_refused(apply: Apply, right: str, wrong: str, complaint: str) -> None:
    document = next(each for each in exported(EVERY_KEY).split("---\n") if right in each)
    done = apply(document.replace(right, wrong))
    assert done.returncode != 0
    assert complaint in done.stderr
