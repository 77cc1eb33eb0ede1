"""What a launcher knows about its instance. The agent replaces the file whenever an address, a member or a login changes."""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from loggos.fleet.managed.redis import names
from loggos.fleet.specs.workloads import Pairs


class Member(msgspec.Struct, frozen=True):
    """A replica whose volume may have data. Its ports are 0 while it has no task."""

    replica: int
    volume: int
    host: str = ""
    port: int = 0
    sentinel_port: int = 0
    api_port: int = 0

    @property
    def address(self) -> tuple[str, int]:
        """Where its Redis listens."""
        return self.host, self.port


class Instance(msgspec.Struct, frozen=True):
    """One replica of the Redis `name`."""

    name: str
    task: int
    own: Member
    others: tuple[Member, ...]
    program: str
    memory_mib: int
    settings: Pairs
    admin_password: str
    logins: dict[str, str]  # the application's passwords by user; there are two during a rotation
    is_secured: bool = False
    revision_ms: int = 1  # when the present revision was applied
    resized_ms: int = 1  # since when it is known to have its present `replicas`; before that, other majorities have written
    dormant: tuple[int, ...] = ()  # replicas that are no members, but whose volumes may have the newest data

    def __repr__(self) -> str:
        return f"Instance({self.name!r}, {self.own.replica})"

    @classmethod
    def load(cls) -> Instance:
        """Return the instance of this process's task."""
        return msgspec.json.decode(secret_path(names.INSTANCE_FILE).read_bytes(), type=cls)

    @property
    def majority(self) -> int:
        """The least number of members that are more than half of them."""
        return (len(self.others) + 1) // 2 + 1


def secret_path(name: str) -> Path:
    """Return the path of a file from the agent."""
    return Path(os.environ["LOGGOS_SECRETS"], name)


def volume_path() -> Path:
    """Return the directory that outlives the task."""
    return Path(os.environ[f"LOGGOS_VOLUME_{names.VOLUME.upper()}"])


def own_port(name: str = "") -> int:
    """Return a named port of this process's task, or $PORT."""
    return int(os.environ[f"PORT_{name.upper()}" if name else "PORT"])


def local_host(bound: str) -> str:
    """Return the host at which a machine reaches its own servers, which listen on `bound`."""
    return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(bound, bound)
