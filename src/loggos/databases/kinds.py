"""Finds the parts of each kind of database. mypy checks here that each part fits its protocol."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from loggos.databases.postgres import parts as postgres
from loggos.databases.redis import parts as redis
from loggos.fleet.managed.postgres.copy_task import COPY
from loggos.fleet.managed.postgres.drill_task import DRILL
from loggos.fleet.managed.postgres.service import POSTGRES
from loggos.fleet.managed.redis.service import REDIS

if TYPE_CHECKING:
    from loggos.fleet.agent.managed_parts import EnvironmentPart, LaunchPart, NeedsPart, RotationPart, UsePart
    from loggos.fleet.managed.interface import Managed
    from loggos.fleet.rules.managed_parts import StatusPart


class _Parts(Protocol):
    """The module `parts` of a kind of database."""

    def load_launch(self) -> LaunchPart: ...

    def load_needs(self) -> NeedsPart: ...

    def load_rotation(self) -> RotationPart: ...

    def load_status(self) -> StatusPart: ...

    def load_use(self) -> UsePart: ...


_KINDS: Final[dict[Managed, _Parts]] = {POSTGRES: postgres, REDIS: redis}
_ENVIRONMENTS: Final = dict.fromkeys((POSTGRES, DRILL, COPY), postgres.load_environment)


def environment_part(managed: Managed) -> EnvironmentPart:
    """Return the module with a service's Python programs, if it `has_environment`."""
    return _ENVIRONMENTS[managed]()


def launch_part(managed: Managed) -> LaunchPart:
    """Return the module that completes the launches of the instances and their clients."""
    return _KINDS[managed].load_launch()


def needs_part(managed: Managed) -> NeedsPart:
    """Return the module that checks a machine's programs against a specification."""
    return _KINDS[managed].load_needs()


def rotation_part(managed: Managed) -> RotationPart:
    """Return the module that gives running instances their credentials."""
    return _KINDS[managed].load_rotation()


def status_part(managed: Managed) -> StatusPart:
    """Return the module that judges a database."""
    return _KINDS[managed].load_status()


def use_part(managed: Managed) -> UsePart:
    """Return the module that looks for a database's clients."""
    return _KINDS[managed].load_use()
