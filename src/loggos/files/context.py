"""What the data process provides to the files service: its configuration section and its context.

`app/` implements the context.
"""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import AsyncIterator, Callable, Iterable
from typing import TYPE_CHECKING, Annotated, Final, Protocol, TypeVar

import msgspec

from loggos.base.interfaces import Environment
from loggos.files.limits import BLOCK_BYTES_MAX, BLOCK_BYTES_MIN, REPLICATION_MAX, SLICE_ITEMS
from loggos.files.state_machine import REGISTRATION, FilesStateMachine
from loggos.node.config import NodeConfig
from loggos.node.members.registration import RegistrationManager
from loggos.node.members.state_machine import MembersStateMachine

if TYPE_CHECKING:
    from loggos.node.remote.client import RemoteLog

WEBHDFS: Final = "webhdfs"  # This and the next name the protocols among a registration's addresses.
BLOCKS: Final = "blocks"

Item = TypeVar("Item")
Count = Annotated[int, msgspec.Meta(ge=0)]
Positive = Annotated[int, msgspec.Meta(ge=1)]
Port = Annotated[int, msgspec.Meta(ge=0, le=65_535)]


class FilesConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The [files] section of the configuration. docs/guides/webhdfs.md describes each key."""

    port: Port = 9870
    block_port: Port = 0
    replication: Annotated[int, msgspec.Meta(ge=1, le=REPLICATION_MAX)] = 3
    block_bytes: Annotated[int, msgspec.Meta(ge=BLOCK_BYTES_MIN, le=BLOCK_BYTES_MAX, multiple_of=512)] = 128 << 20
    redirects: bool = True
    superuser: str = ""
    groups: dict[str, tuple[str, ...]] = {}
    trusted: tuple[str, ...] = ()
    trash_minutes: Count = 0
    gone_after_s: Count = 60
    scrub_hours: Count = 7 * 24
    scrub_bytes_per_s: Positive = 16 << 20
    repack_s: Positive = 600

    def __post_init__(self) -> None:
        """Raise ValueError if `trusted` contains an invalid network."""
        for network in self.trusted:
            try:
                ipaddress.ip_network(network, strict=False)
            except ValueError:
                raise ValueError(f"files.trusted has {network!r}: write an address, or a network such as 10.0.0.0/8") from None


class LockBinder(Protocol):
    """The part of the lock service that fenced writes need."""

    def bind(self, path: bytes, token: int, holder: bytes, on_done: Callable[[bool | None], None]) -> None:
        """Bind a held lock to `holder`.

        `answer` receives whether the lock is held with this token, or None if that is unknown.
        """


class FilesContext(Protocol):
    """The configuration, environment and replicated state of the data process."""

    @property
    def config(self) -> NodeConfig: ...
    @property
    def section(self) -> FilesConfig: ...
    @property
    def env(self) -> Environment: ...
    @property
    def log(self) -> RemoteLog: ...
    @property
    def machine(self) -> FilesStateMachine: ...
    @property
    def members(self) -> MembersStateMachine: ...
    @property
    def registration(self) -> RegistrationManager: ...
    @property
    def locks(self) -> LockBinder: ...


def address_of(context: FilesContext, node: int, protocol: str) -> str:
    """Return the last address that a node's data process registered for a protocol, or "" if there is none."""
    part = context.members.registrations.get((node, REGISTRATION))
    return next((address.at for address in part.addresses if address.protocol == protocol), "") if part else ""


async def paced(items: Iterable[Item], every: int = SLICE_ITEMS) -> AsyncIterator[Item]:
    """Yield the items, and let the event loop run after every `every` of them."""
    for count, item in enumerate(items, 1):
        yield item
        if not count % every:
            await asyncio.sleep(0)


def resolve_future(future: asyncio.Future[Item], value: Item) -> None:
    """Set the future's result, unless it is already done or cancelled."""
    if not future.done():
        future.set_result(value)
