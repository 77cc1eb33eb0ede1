"""The changes that a user can make to an application or a certificate."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, ClassVar

import msgspec

from loggos.base.errors import InputError
from loggos.fleet.removal.views import Inventory
from loggos.fleet.state.applications import prefix_of
from loggos.ui.actions import Action, Done, Input
from loggos.ui.failures import EXPECTED_ERRORS, describe
from loggos.ui.fleet.actions import restart
from loggos.ui.request import Request, link


class _OnApplication(Action, frozen=True, kw_only=True):
    name: str
    is_ambiguous: bool = False  # a workload has the same name, and a command would take the bare name for that

    @property
    def _argument(self) -> str:
        return prefix_of(self.name) if self.is_ambiguous else self.name

    def _call(self, request: Request, route: str, **arguments: object) -> Any:
        with request.clients.fleet() as fleet:
            return fleet.call_through_election(route, is_repeatable=False, application=self.name, **arguments)


class RevertApplication(_OnApplication, frozen=True):
    """Makes a release that restores an earlier one."""

    TITLE = "Revert {name} to release {release}"
    BUTTON = "Revert"
    WARNING = (
        "The code, settings and secrets of release {release} replace the current ones. "
        "A revert undoes no migration, so that code must work with the database as it is"
    )
    release: Annotated[int, msgspec.Meta(ge=1)]

    def command(self) -> list[str]:
        return ["fleet", "revert", self._argument, str(self.release)]

    def run(self, request: Request) -> Done:
        number = self._call(request, "app.revert", release=self.release)["number"]
        return Done(f"Release {number} restores release {self.release}.", link("/applications/show", name=self.name))


class RestartApplication(_OnApplication, frozen=True):
    """Replaces the replicas of all of an application's services."""

    TITLE = "Restart {name}"
    BUTTON = "Restart"
    WARNING = "The replicas of each service of {name} are replaced, one at a time. The release command does not run"

    def command(self) -> list[str]:
        return ["fleet", "restart", self._argument]

    def run(self, request: Request) -> Done:
        return restart(request, prefix_of(self.name))


class StopApplication(_OnApplication, frozen=True):
    """Stops all of an application's workloads."""

    TITLE = "Stop {name}"
    BUTTON = "Stop"
    WARNING = (
        "All tasks of {name} end, including a release command that is running. "
        "Its releases and secrets are kept, and `loggos fleet start {name}` starts it again"
    )

    def command(self) -> list[str]:
        return ["fleet", "stop", self._argument]

    def run(self, request: Request) -> Done:
        self._call(request, "app.stop")
        return Done(f"Stopping {self.name}.")


def _inventory(request: Request, *, is_destroyed: bool) -> Sequence[tuple[str, Sequence[object]]]:
    try:
        with request.clients.fleet() as fleet:
            found = fleet.call("app.inventory", name=prefix_of(request.parameters.get("name", "")), is_destroyed=is_destroyed)
    except EXPECTED_ERRORS as error:
        return [("What goes cannot be listed:", [describe(error)])]
    return msgspec.convert(found, Inventory).sections()


class StartApplication(_OnApplication, frozen=True):
    """Starts a stopped application from its last good release."""

    TITLE = "Start {name} from its last good release"
    BUTTON = "Start"

    def command(self) -> list[str]:
        return ["fleet", "start", self._argument]

    def run(self, request: Request) -> Done:
        release = self._call(request, "app.start")
        return Done(f"Release {release['number']} is the {release['reason']}." if release else f"{self.name} is not stopped.")


class EndMaintenance(_OnApplication, frozen=True):
    """Turns an application's maintenance mode off."""

    TITLE = "End the maintenance of {name}"
    BUTTON = "End maintenance"
    MODE: ClassVar[str] = "off"

    def command(self) -> list[str]:
        return ["fleet", "maintenance", self.name, self.MODE]

    def run(self, request: Request) -> Done:
        unconfirmed = self._call(request, "app.maintenance", is_on=self.MODE == "on")["unconfirmed"]
        return Done(" ".join((f"Maintenance mode of {self.name} is {self.MODE}.", *unconfirmed)))


class BeginMaintenance(EndMaintenance, frozen=True):
    """Turns an application's maintenance mode on."""

    TITLE = "Put {name} into maintenance"
    BUTTON = "Begin maintenance"
    WARNING = "Visitors of {name} get its maintenance page with status 503. Its replicas, workers and schedules keep running"
    MODE: ClassVar[str] = "on"


class RemoveApplication(_OnApplication, frozen=True):
    """Stops an application, and deletes all that the fleet stores about it."""

    TITLE = "Remove {name}"
    BUTTON = "Remove"
    WARNING = "The workloads, releases, logs and secrets of {name} are deleted. This cannot be undone"

    @classmethod
    def listing(cls, request: Request) -> Sequence[tuple[str, Sequence[object]]]:
        return _inventory(request, is_destroyed=False)

    def command(self) -> list[str]:
        return ["fleet", "stop", self._argument, "--remove"]

    def run(self, request: Request) -> Done:
        self._call(request, "app.stop", is_removed=True)
        return Done(f"Removing {self.name}.", "/applications")


class DestroyApplication(_OnApplication, frozen=True):
    """Removes an application together with its data."""

    TITLE = "Destroy {name}"
    BUTTON = "Destroy"
    WARNING = "{name} is deleted with all of its data. This cannot be undone"
    typed: Annotated[str, Input("Its name")]

    @classmethod
    def listing(cls, request: Request) -> Sequence[tuple[str, Sequence[object]]]:
        return _inventory(request, is_destroyed=True)

    def command(self) -> list[str]:
        return ["fleet", "destroy", self.name]

    def run(self, request: Request) -> Done:
        if self.typed != self.name:
            raise InputError(f"type {self.name} to destroy it")
        self._call(request, "app.destroy")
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
            fleet.call_through_election("certificate.retry", host=self.name)
        return Done(f"Ordering the certificate of {self.name}.")
