"""The changes that a user can make to a workload. The fleet allows no name that a command could take for an option."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec

from loggos.base.errors import InputError
from loggos.console.actions import Action, Done, Input, command_words, is_ticked
from loggos.console.clients import from_fleet
from loggos.console.failures import EXPECTED_ERRORS, describe
from loggos.console.formatting import counted
from loggos.console.request import Request
from loggos.deployment.workloads.endpoints import APP_INVENTORY
from loggos.deployment.workloads.renewal import is_replaced_unnoticed
from loggos.fleet.api.endpoints.reverts import chosen_access, describe_kept
from loggos.fleet.api.endpoints.workloads import (
    FLEET_RESTART,
    FLEET_RESUME,
    FLEET_REVERT,
    FLEET_SCALE,
    FLEET_SHOW,
    FLEET_START,
    FLEET_STOP,
)
from loggos.fleet.managed.registry import is_database, managed_of
from loggos.fleet.removal.views import Inventory, Item
from loggos.fleet.specs.workloads import WorkloadSpec

DiscardInput = Annotated[bool, Input("Discard data", "Files that its replicas have written outside volumes are deleted")]


def discard_words(discard: bool) -> list[str]:
    """Return the option with which a command ends replicas that have data outside their volumes."""
    return ["--discard-data"] if discard else []


def inventory_listing(request: Request, name: str, *, is_destroyed: bool = False) -> Sequence[tuple[str, Sequence[object]]]:
    """Return what the removal of a workload, or of the application "APP.", would delete and leave, or why it would be refused."""
    try:
        inventory = request.clients.read_fleet(APP_INVENTORY(name=name, is_destroyed=is_destroyed))
    except EXPECTED_ERRORS as error:
        return [("What goes cannot be listed:", [describe(error)])]
    return [("The cluster will refuse this:", [inventory.obstacle])] if inventory.obstacle else inventory.sections()


def users_of(request: Request, name: str) -> list[Item]:
    """Return the other workloads that use a workload, or one of those of the application "APP."."""
    inventory = request.hurried().read_optional("Users", from_fleet(APP_INVENTORY(name=name)))
    return _users_in(inventory) if inventory else []


def _users_in(inventory: Inventory) -> list[Item]:
    return [item for item in inventory.stays if item.kind == "workload"]


def _spec(request: Request) -> WorkloadSpec | None:
    """Return the workload's specification with its present number of replicas, or None if it cannot be read."""
    details = request.hurried().read_optional("State", from_fleet(FLEET_SHOW(name=request.text("name", ""))))
    return msgspec.structs.replace(details.spec, count=details.status.wanted) if details else None


def _unserved(spec: WorkloadSpec | None) -> str:
    """Return a sentence about the requests that fail while a workload has no replicas, or "" if it has no route."""
    if spec is None:
        return "If it has routes, requests to them will fail."
    if managed_of(spec).serves_routes:
        return "Requests to the routes of all services will fail."
    return f"Requests to {', '.join(spec.routes)} will fail." if spec.routes else ""


class _OnWorkload(Action, frozen=True):
    name: str


class Scale(_OnWorkload, frozen=True):
    """Sets a service's number of replicas."""

    TITLE = "Scale {name}"
    BUTTON = "Scale"
    replicas: Annotated[
        int,
        msgspec.Meta(ge=0),
        Input("Replicas", "An application keeps this unless its file names a count. Elsewhere, apply resets it"),
    ]
    discard: DiscardInput = False

    @classmethod
    def warning(cls, request: Request) -> str:
        try:
            scale = cls.parse(request.parameters)
        except InputError:
            return ""
        if scale.replicas:
            return ""
        users = [f"It is used by the workload {each.name}." for each in users_of(request, scale.name)]
        effects = " ".join([_unserved(_spec(request)), *users]).strip()
        return f"This leaves {scale.name} without replicas. {effects}" if effects else ""

    def command(self) -> list[str]:
        return ["fleet", "scale", self.name, str(self.replicas), *discard_words(self.discard)]

    def run(self, request: Request) -> Done:
        result = request.clients.change_fleet(FLEET_SCALE(name=self.name, replicas=self.replicas, may_discard=self.discard))
        caveat = " It scales by itself, so this may not last." if result["autoscales"] else ""
        return Done(f"Scaled {self.name} from {result['before']} to {counted(self.replicas, 'replica')}.{caveat}")


OldSecrets = Annotated[bool, Input("Also revert the secrets", "a value that was replaced or removed since comes back")]
OldAccess = Annotated[bool, Input("Also revert the access", "a password, a role or a route may be as it was, and so more open")]
CurrentAccess = Annotated[bool, Input("Insist on the current access", "even if the earlier code may not work with it")]


class Revert(_OnWorkload, frozen=True):
    """Returns a workload to one of its revisions."""

    TITLE = "Revert {name} to revision {revision}"
    BUTTON = "Revert"
    WARNING = (
        "The code and settings of revision {revision} replace the current ones. Secrets and restrictions stay as they are. "
        "A service's replicas are rolled over"
    )
    revision: int
    old_secrets: OldSecrets = False
    old_access: OldAccess = False
    current_access: CurrentAccess = False
    discard: DiscardInput = False

    def command(self) -> list[str]:
        flags = {"old_secrets": self.old_secrets, "old_access": self.old_access, "current_access": self.current_access}
        return command_words("fleet revert", [self.name, str(self.revision)], **flags, discard_data=self.discard)

    def run(self, request: Request) -> Done:
        access = chosen_access(old=self.old_access, current=self.current_access)
        call = FLEET_REVERT(
            name=self.name, revision=self.revision, old_secrets=self.old_secrets, access=access, may_discard=self.discard
        )
        result = request.clients.change_fleet(call)
        return Done(f"Reverted {self.name} to revision {self.revision}. {describe_kept(result.not_reverted)}".strip())


class Restart(_OnWorkload, frozen=True):
    """Replaces a service's replicas."""

    TITLE = "Restart {name}"
    BUTTON = "Restart"
    WARNING = "The replicas of {name} are replaced in a rollout."
    discard: DiscardInput = False

    @classmethod
    def warning(cls, request: Request) -> str:
        spec = _spec(request)
        outage = ""
        if spec is not None and is_database(spec):
            outage = "It is a database: its connections are closed, and with one replica it is down until that has started again."
        elif spec is not None and not is_replaced_unnoticed(spec):
            outage = "A replica may have to end before its successor starts, so the service can be unavailable meanwhile."
        return f"{super().warning(request)} {outage}"

    def command(self) -> list[str]:
        return ["fleet", "restart", self.name, *discard_words(self.discard)]

    def run(self, request: Request) -> Done:
        return restart(request, self.name, may_discard=self.discard)


def restart(request: Request, target: str, *, may_discard: bool) -> Done:
    """Restart a service, or with "APP." an application's services without its databases."""
    with request.clients.fleet() as fleet:
        replaced = fleet.send_through_election(FLEET_RESTART(target=target, may_discard=may_discard))
    return Done(f"Restarting {counted(sum(map(len, replaced.values())), 'replica')} of {target.removesuffix('.')}.")


class Stop(_OnWorkload, frozen=True):
    """Stops a workload, and may remove it."""

    TITLE = "Stop {name}"
    BUTTON = "Stop"
    WARNING = "All tasks of {name} end, and no more are started until you start or apply it again."
    remove: Annotated[bool, Input("Also remove it", "Its revisions, events and logs are lost. Its volumes stay")] = False
    discard: DiscardInput = False
    list_page: Literal["/services", "/tasks"] = "/services"

    @classmethod
    def warning(cls, request: Request) -> str:
        removal = "All of its tasks end, and it is removed. Only applying its fleet file brings it back."
        return f"{removal if is_ticked(request, 'remove') else super().warning(request)} {_unserved(_spec(request))}"

    @classmethod
    def listing(cls, request: Request) -> Sequence[tuple[str, Sequence[object]]]:
        inventory = request.hurried().read_optional("Users", from_fleet(APP_INVENTORY(name=request.text("name", ""))))
        users = _users_in(inventory) if inventory else []
        heading = "It is in use, so it can be stopped, but not removed:" if inventory and inventory.obstacle else "It is in use:"
        return [(heading, users)] if users else []

    def command(self) -> list[str]:
        return ["fleet", "stop", self.name, *(["--remove"] if self.remove else []), *discard_words(self.discard)]

    def run(self, request: Request) -> Done:
        request.clients.change_fleet(FLEET_STOP(name=self.name, is_removed=self.remove, may_discard=self.discard))
        return Done(f"Removing {self.name}.", self.list_page) if self.remove else Done(f"Stopping {self.name}.")


class Remove(_OnWorkload, frozen=True):
    """Removes a workload that is stopped."""

    TITLE = "Remove {name}"
    BUTTON = "Remove"
    WARNING = "The revisions, events and logs of {name} are deleted. Only applying its fleet file brings it back"
    list_page: Literal["/services", "/tasks"] = "/services"

    @classmethod
    def listing(cls, request: Request) -> Sequence[tuple[str, Sequence[object]]]:
        return inventory_listing(request, request.text("name", ""))

    def command(self) -> list[str]:
        return ["fleet", "stop", self.name, "--remove"]

    def run(self, request: Request) -> Done:
        request.clients.change_fleet(FLEET_STOP(name=self.name, is_removed=True))
        return Done(f"Removing {self.name}.", self.list_page)


class Resume(_OnWorkload, frozen=True):
    """Starts a stopped service or schedule of an application."""

    TITLE = "Start {name}"
    BUTTON = "Start"

    def command(self) -> list[str]:
        return ["fleet", "start", self.name]

    def run(self, request: Request) -> Done:
        request.clients.change_fleet(FLEET_RESUME(name=self.name))
        return Done(f"Started {self.name}.")


class StartRun(_OnWorkload, frozen=True):
    """Runs a task again, or ahead of its schedule."""

    TITLE = "Run {name} now"
    BUTTON = "Run"

    def command(self) -> list[str]:
        return ["fleet", "start", self.name]

    def run(self, request: Request) -> Done:
        started = request.clients.change_fleet(FLEET_START(name=self.name))
        return Done(f"Started run {started['run']} of {self.name}.")
