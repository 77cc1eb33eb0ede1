"""The actions that create, set and delete a znode. A change fails unless the znodes are still as they were shown."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Annotated, Final

from loggos.base.errors import InputError
from loggos.base.limits import VALUE_BYTES_MAX
from loggos.client.znode_etags import delete_if_match, etag_of, read_subtree, require_etag, set_if_match
from loggos.client.znodes import check_value, in_tree_order, walk
from loggos.console.actions import Action, Done, Input, command_words, unless_emptied
from loggos.console.clients import CALL_TIMEOUT_S
from loggos.console.coordination.connection import zookeeper
from loggos.console.coordination.values import FORMATS, TEXT, from_field, to_field
from loggos.console.failures import EXPECTED_ERRORS
from loggos.console.formatting import counted, shell_word
from loggos.console.request import Request, link

ARGUMENT_BYTES_MAX: Final = 8_000  # of a value that the equivalent command spells out
LISTED_MAX: Final = 10  # of the znodes below one that is to be deleted
_LIMIT: Final = f"A znode holds at most {VALUE_BYTES_MAX:,} bytes."
Value = Annotated[str, Input("Value", is_multiline=True)]
Format = Annotated[str, Input("The value is written as", "text is stored as UTF-8. Hex has two digits for each byte", FORMATS)]


def _command(command: str, path: str, data: bytes, *options: str, **flags: bool) -> list[str]:
    """Return a command that has the value as an argument. Raises InputError, with another command, if it cannot be one."""
    text = data.decode(errors="replace")
    if text.encode() == data and len(data) <= ARGUMENT_BYTES_MAX and "\0" not in text and text != "-":
        return command_words(command, [path, text], *options, **flags)
    words = " ".join(map(shell_word, command_words(command, [path], "-", *options, **flags)))
    raise InputError(f"put the value into a file, and run `loggos {words} < FILE`")


class CreateZnode(Action, frozen=True):
    """Creates a persistent znode with an open ACL."""

    TITLE = "Create a znode"
    BUTTON = "Create"
    LIMIT = _LIMIT
    path: Annotated[str, Input("Path", "missing parents are created too")]
    value: Value = ""
    format: Format = TEXT
    sequential: Annotated[bool, Input("Append a sequence number")] = False

    def _data(self) -> bytes:
        return check_value(from_field(self.value, self.format))

    def command(self) -> list[str]:
        return _command("znode create", self.path, self._data(), "--parents", sequential=self.sequential)

    def run(self, request: Request) -> Done:
        with zookeeper(request.clients, "create", self.path) as client:
            pending = client.create_async(self.path, self._data(), sequence=self.sequential, makepath=True)
            created = pending.get(timeout=CALL_TIMEOUT_S)
        return Done(f"Created {created}.", link("/znodes", path=created))


class SetZnode(Action, frozen=True):
    """Replaces a znode's value. `etag` is that of the znode on the user's page."""

    TITLE = "Set the value of {path}"
    BUTTON = "Save"
    WARNING = "This replaces the whole value, and notifies the clients that watch the znode."
    LIMIT = _LIMIT
    path: str
    etag: str
    value: Value = ""
    empty: Annotated[bool, Input("Store an empty value")] = False
    format: Format = TEXT

    @classmethod
    def read_fields(cls, request: Request) -> Mapping[str, str]:
        path = request.text("path")
        with zookeeper(request.clients, "read", path) as client:
            data, stat = client.get_async(path).get(timeout=CALL_TIMEOUT_S)
        require_etag(path, [stat], request.text("etag"))
        value, value_format = to_field(data or b"")
        return {"value": value, "format": value_format}

    def _data(self) -> bytes:
        data = b"" if self.empty else from_field(self.value, self.format)
        return check_value(unless_emptied(data, self.empty, "Value", "Store an empty value"))

    def command(self) -> list[str]:
        return _command("znode set", self.path, self._data(), "--if-match", self.etag)

    def run(self, request: Request) -> Done:
        with zookeeper(request.clients, "set", self.path) as client:
            stat = set_if_match(client, self.path, self._data(), self.etag, CALL_TIMEOUT_S)
        return Done(f"Saved version {stat.version} of {self.path}, with {counted(stat.dataLength, 'byte')}.")


class DeleteZnode(Action, frozen=True):
    """Deletes a znode, or a small subtree at once. `etag` is that of the znode on the user's page."""

    TITLE = "Delete {path}"
    BUTTON = "Delete"
    WARNING = "This cannot be undone. If the znode is a lock's, the next waiter gets the lock while its holder may still run."
    path: str
    etag: str
    subtree_etag: str = ""  # when the dialog was opened
    below: int = 0  # the number of znodes below it, at that time
    recursive: Annotated[bool, Input("Also delete all znodes below it", only_with="below")] = False

    @classmethod
    def read_fields(cls, request: Request) -> Mapping[str, str]:
        path = request.text("path")
        with zookeeper(request.clients, "read", path) as client:
            stats = read_subtree(client, path, CALL_TIMEOUT_S)
        require_etag(path, [stats[path]], request.text("etag"))
        return {"subtree_etag": etag_of(stats.values()), "below": str(len(stats) - 1 or "")}

    @classmethod
    def listing(cls, request: Request) -> Sequence[tuple[str, Sequence[object]]]:
        path = request.parameters.get("path", "")
        with suppress(*EXPECTED_ERRORS), zookeeper(request.clients, "read", path) as client:
            if below := request.number("below", 0):
                found = islice(walk(client, path, timeout_s=CALL_TIMEOUT_S), 1, LISTED_MAX + 1)
                paths = [f"`{each}`" for each, _, _ in in_tree_order(found)]
                rest = [f"and {below - LISTED_MAX:,} more"] if below > LISTED_MAX else []
                return [(f"It has {counted(below, 'znode')} below it:", [*paths, *rest])]
        return ()

    @property
    def _expected(self) -> str:
        return self.subtree_etag if self.recursive else self.etag

    def command(self) -> list[str]:
        return command_words("znode rm", [self.path], "--if-match", self._expected, recursive=self.recursive)

    def run(self, request: Request) -> Done:
        if not self.path.strip("/"):
            raise InputError("the root znode cannot be deleted: name a znode below it")
        with zookeeper(request.clients, "delete", self.path) as client:
            deleted = delete_if_match(client, self.path, self._expected, recursive=self.recursive, timeout_s=CALL_TIMEOUT_S)
        return Done(f"Deleted {counted(deleted, 'znode')}.", link("/znodes", path=posixpath.dirname(self.path)))
