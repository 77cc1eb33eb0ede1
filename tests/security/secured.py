"""A real cluster from `loggos up --secure`, with helpers to add users. The fixture `secured` of conftest.py shares one."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from msgspec.structs import replace

from loggos.client.admin_api import AdminClient
from loggos.security.grants import Grant, Operation, ResourceType
from loggos.security.profile import Profile, load_profile
from tests.cli.kit import LOGGOS, environment
from tests.reserved_ports import reserved_base


class SecuredCluster:
    """`nodes` is the list from `up --json`; `admin` is the administrator's profile, and `api` its admin client."""

    def __init__(self, description: dict, data: Path) -> None:
        self.nodes = description["nodes"]
        self.data = data
        self.admin_path = description["profile"]
        self.admin = load_profile(self.admin_path)
        self.api = AdminClient(self.admin.consoles, self.admin)
        self.ca_file = str(data / "secrets" / "node1" / "ca.pem")

    def add_user(self, name: str, *grants: tuple[Operation, ResourceType, str], roles: tuple[str, ...] = ()) -> Profile:
        """Add a user with grants on name prefixes, and return its profile."""
        secret = self.api.call("users/add", name=name, roles=roles)["secret"]
        if grants:
            self.api.call("grants/change", add=[Grant(f"user:{name}", kind, prefix, op, True) for op, kind, prefix in grants])
        return replace(self.admin, user=name, secret=secret)

    def log(self, node: int = 1) -> str:
        """The text of the node's log files, of both its processes."""
        paths = sorted((self.data / f"node{node}").rglob("*.log"))
        return "".join(path.read_text() for path in paths if not path.stem[-1].isdigit())  # journal segments are numbered


@contextmanager
def secured_cluster(data: Path, nodes: int = 1) -> Iterator[SecuredCluster]:
    words = [
        "up",
        "--secure",
        "--no-fleet",
        "--json",
        "--nodes",
        str(nodes),
        "--data",
        str(data),
        "--base-port",
        str(reserved_base(nodes)),
    ]
    with subprocess.Popen([*LOGGOS, *words], stdout=subprocess.PIPE, env=environment()) as process:
        try:
            yield SecuredCluster(json.loads(process.stdout.readline()), data)
        finally:
            process.terminate()
