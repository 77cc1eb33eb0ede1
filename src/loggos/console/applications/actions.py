"""The changes that a user can make to an application or a certificate."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, ClassVar

import msgspec

from loggos.base.errors import InputError
from loggos.console.actions import Action, Done, Input, command_words
from loggos.console.fleet.actions import (
    CurrentAccess,
    DiscardInput,
    OldAccess,
    OldSecrets,
    discard_words,
    inventory_listing,
    restart,
    users_of,
)
from loggos.console.request import Request, link
from loggos.deployment.workloads.endpoints import APP_DESTROY
from loggos.fleet.api.endpoints.applications import APP_MAINTENANCE, APP_REVERT, APP_START, APP_STOP
from loggos.fleet.api.endpoints.reverts import chosen_access, describe_kept
from loggos.fleet.state.applications import prefix_of
from loggos.proxy.certificates.endpoints import CERTIFICATE_RETRY


class _OnApplication(Action, frozen=True, kw_only=True):
    name: str
    is_ambiguous: bool = False  # a workload has the same name, and a command would take the bare name for that

    @property
    def _argument(self) -> str:
        return prefix_of(self.name) if self.is_ambiguous else self.name


class RevertApplication(_OnApplication, frozen=True, kw_only=True):
    """Makes a release that restores an earlier one."""

    TITLE = "Revert {name} to release {release}"
    BUTTON = "Revert"
    WARNING = (
        "The code and settings of release {release} replace the current ones. Secrets and restrictions stay as they are. "
        "A revert undoes no migration, so that code must work with the database as it is"
    )
    release: Annotated[int, msgspec.Meta(ge=1)]
    old_secrets: OldSecrets = False
    old_access: OldAccess = False
    current_access: CurrentAccess = False
    discard: DiscardInput = False

    def command(self) -> list[str]:
        flags = {"old_secrets": self.old_secrets, "old_access": self.old_access, "current_access": self.current_access}
        return command_words("fleet revert", [self._argument, str(self.release)], **flags, discard_data=self.discard)

    def run(self, request: Request) -> Done:
        access = chosen_access(old=self.old_access, current=self.current_access)
        call = APP_REVERT(
            application=self.name, release=self.release, old_secrets=self.old_secrets, access=access, may_discard=self.discard
        )
        made = request.clients.change_fleet(call)
        message = f"Release {made.number} restores release {self.release}. {describe_kept(made.not_reverted)}"
        return Done(message.strip(), link("/applications/show", name=self.name))


class RestartApplication(_OnApplication, frozen=True):
    """Replaces the replicas of an application's services, and leaves its databases alone."""

    TITLE = "Restart {name}"
    BUTTON = "Restart"
    WARNING = (
        "The replicas of each service of {name} are replaced in a rollout. Its databases keep running, and the release command "
        "does not run. A singleton, or a single replica with a volume or a fixed port, is unavailable meanwhile"
    )
    discard: DiscardInput = False

    def command(self) -> list[str]:
        return ["fleet", "restart", self._argument, *discard_words(self.discard)]

    def run(self, request: Request) -> Done:
        return restart(request, prefix_of(self.name), may_discard=self.discard)


class StopApplication(_OnApplication, frozen=True):
    """Stops all of an application's workloads."""

    TITLE = "Stop {name}"
    BUTTON = "Stop"
    WARNING = (
        "All tasks of {name} end, including its databases and a release command that is running. "
        "Its releases and secrets are kept, and `loggos fleet start {name}` starts it again"
    )
    discard: DiscardInput = False

    @classmethod
    def listing(cls, request: Request) -> Sequence[tuple[str, Sequence[object]]]:
        users = users_of(request, prefix_of(request.text("name", "")))
        return [("It is in use:", users)] if users else []

    def command(self) -> list[str]:
        return ["fleet", "stop", self._argument, *discard_words(self.discard)]

    def run(self, request: Request) -> Done:
        request.clients.change_fleet(APP_STOP(application=self.name, may_discard=self.discard))
        return Done(f"Stopping {self.name}.")


class StartApplication(_OnApplication, frozen=True):
    """Starts a stopped application from its last good release."""

    TITLE = "Start {name} from its last good release"
    BUTTON = "Start"

    def command(self) -> list[str]:
        return ["fleet", "start", self._argument]

    def run(self, request: Request) -> Done:
        release = request.clients.change_fleet(APP_START(application=self.name))
        return Done(f"Release {release.number} is the {release.reason}." if release else f"{self.name} is not stopped.")


class EndMaintenance(_OnApplication, frozen=True):
    """Turns an application's maintenance mode off."""

    TITLE = "End the maintenance of {name}"
    BUTTON = "End maintenance"
    MODE: ClassVar[str] = "off"

    def command(self) -> list[str]:
        return ["fleet", "maintenance", self.name, self.MODE]

    def run(self, request: Request) -> Done:
        maintenance = request.clients.change_fleet(APP_MAINTENANCE(application=self.name, is_on=self.MODE == "on"))
        return Done(" ".join((f"Maintenance mode of {self.name} is {self.MODE}.", *maintenance.unconfirmed)))


class BeginMaintenance(EndMaintenance, frozen=True):
    """Turns an application's maintenance mode on."""

    TITLE = "Put {name} into maintenance"
    BUTTON = "Begin maintenance"
    WARNING = "Visitors of {name} get its maintenance page with status 503. Its replicas, workers and schedules keep running"
    MODE: ClassVar[str] = "on"


class RemoveApplication(_OnApplication, frozen=True):
    """Stops an application, and deletes its workloads, releases and logs."""

    TITLE = "Remove {name}"
    BUTTON = "Remove"
    WARNING = "The workloads, releases and logs of {name} are deleted. This cannot be undone. Its volumes and secrets stay"
    discard: DiscardInput = False

    @classmethod
    def listing(cls, request: Request) -> Sequence[tuple[str, Sequence[object]]]:
        return inventory_listing(request, prefix_of(request.text("name", "")))

    def command(self) -> list[str]:
        return ["fleet", "stop", self._argument, "--remove", *discard_words(self.discard)]

    def run(self, request: Request) -> Done:
        request.clients.change_fleet(APP_STOP(application=self.name, is_removed=True, may_discard=self.discard))
        return Done(f"Removing {self.name}.", "/applications")


class DestroyApplication(_OnApplication, frozen=True):
    """Removes an application together with its data."""

    TITLE = "Destroy {name}"
    BUTTON = "Destroy"
    WARNING = "{name} is deleted with all of its data. This cannot be undone"
    typed: Annotated[str, Input("Its name")]

    @classmethod
    def listing(cls, request: Request) -> Sequence[tuple[str, Sequence[object]]]:
        return inventory_listing(request, prefix_of(request.text("name", "")), is_destroyed=True)

    def command(self) -> list[str]:
        return ["fleet", "destroy", self.name]

    def run(self, request: Request) -> Done:
        if self.typed != self.name:
            raise InputError(f"type {self.name} to destroy it")
        request.clients.change_fleet(APP_DESTROY(application=self.name))
        return Done(f"Destroying {self.name}.", "/applications")


class RetryCertificate(Action, frozen=True):
    """Ends the back-off after a host's failed order."""

    TITLE = "Order the certificate of {name} again"
    BUTTON = "Retry"
    name: str

    def command(self) -> list[str]:
        return ["fleet", "certificates", "--retry", self.name]

    def run(self, request: Request) -> Done:
        with request.clients.fleet() as fleet:
            fleet.send_through_election(CERTIFICATE_RETRY(host=self.name))
        return Done(f"Ordering the certificate of {self.name}.")
