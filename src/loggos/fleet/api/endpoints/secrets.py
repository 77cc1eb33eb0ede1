"""The endpoints of `loggos secret`. No reply has the value of a secret."""

from typing import Final, NotRequired, TypedDict

from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight


class Name(Arguments, frozen=True):
    """The name of a secret."""

    name: str


class Value(Name, frozen=True):
    """The name of a secret and its value, which is Base64 in JSON."""

    value: bytes
    is_temporary: bool = False

    def __repr__(self) -> str:
        return f"Value({self.name!r})"


class Changes(Arguments, frozen=True):
    """The secrets to set and to remove, by their names within an application."""

    application: str
    values: dict[str, bytes] = {}
    removed: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"Changes({self.application!r})"


class SecretView(TypedDict):
    """The latest version of a secret, without its value."""

    name: str
    version: int
    user: str
    wall_ms: int
    protection: str  # a value of `security.sealing.Protection`
    workloads: list[str]  # those that receive it, and that the caller may view


class SecretListing(TypedDict):
    """The secrets that the caller may view."""

    secrets: list[SecretView]


class ChangedSecrets(TypedDict):
    """The result of changing an application's secrets."""

    secrets: list[SecretView]  # those that have got a new value
    unchanged: list[str]  # by their names within the application
    removed: list[str]  # by their full names
    also_in_env: list[str]  # the given names that a workload of the application also has in `env`
    release: int  # the release that delivers the change, or 0
    is_deployed: bool
    is_stopped: NotRequired[bool]  # agents of feature level 6 do not send it


class RemovedSecret(TypedDict):
    """The name of the secret that was removed."""

    removed: str


SECRET_SET: Final = Endpoint("secret.set", FleetRight.DEPLOY, Value, SecretView, level=5)
SECRET_CHANGE: Final = Endpoint("secret.change", FleetRight.DEPLOY, Changes, ChangedSecrets, level=6)
SECRET_LIST: Final = Endpoint("secret.list", FleetRight.VIEW, Arguments, SecretListing, level=5)
SECRET_REMOVE: Final = Endpoint("secret.remove", FleetRight.SUBMIT, Name, RemovedSecret, level=5)
