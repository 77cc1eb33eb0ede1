"""The site of replica.py on a real cluster, behind the fleet's proxy with a certificate for "shop"."""

import ssl
import sys
from contextlib import contextmanager
from pathlib import Path

import httpx

from tests.fleet.code.projects import write_files
from tests.fleet.running import running_fleet
from tests.proxy import replica
from tests.proxy.test_command import write_certificate
from tests.waiting import DEADLINE_S, wait_for

FLEET = """
[application]
name = "shop"

[service.web]
command = ["{python}", "replica.py"]
env = {{ RELEASE = "{release}" }}
replicas = {replicas}
route = "*"
healthy_after = "1s"
drain_timeout = "1s"  # event streams last until the replica is stopped

[proxy]
certificate = "proxy-cert"
key = "proxy-key"
idle_timeout = "1h"  # so that a slow machine fails no test
request_timeout = "1h"
"""


class DeployedSite:
    """`port` and `url` are those of the first node's proxy."""

    def __init__(self, fleet, folder):
        self.fleet = fleet
        self.folder = folder
        self.certificate = folder / "proxy-cert"
        self.port = int(fleet.proxies[0].rpartition(":")[2])
        self.url = f"https://127.0.0.1:{self.port}"

    def release(self, name):
        """Apply a release, and wait until the replicas of the one before have ended."""
        replicas = len(self.fleet.proxies)
        text = FLEET.format(python=sys.executable, release=name, replicas=replicas)
        project = write_files(self.folder / "project", {"fleet.toml": text, "replica.py": Path(replica.__file__).read_text()})
        self.fleet.cli("fleet", "apply", cwd=project)
        wait_for(lambda: sum(task["state"] != "ended" for task in self.fleet.tasks("shop.web")) == replicas, "the drain")

    def is_served(self):
        with httpx.Client(verify=ssl.create_default_context(cafile=self.certificate), trust_env=False) as client:
            try:
                return client.get(self.url, extensions={"sni_hostname": "shop"}).is_success
            except httpx.TransportError:
                return False


@contextmanager
def deployed_site(folder, nodes=1):
    """Serve the release "first", with a replica for each node."""
    write_certificate(folder)
    with running_fleet(nodes, secure=True) as fleet:
        fleet.command_s = DEADLINE_S
        for name in ("proxy-cert", "proxy-key"):
            fleet.cli("secret", "set", name, input=(folder / name).read_text())
        site = DeployedSite(fleet, folder)
        site.release("first")
        wait_for(site.is_served, "the site")
        yield site
