"""The client side of a backup: it begins the backup, renews it so that nodes delete nothing, and reads its data."""

from __future__ import annotations

import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, TypeVar

import msgspec

from loggos.app.backup.messages import AnyDataRequest, BackupError, Begun, ReadCuts
from loggos.app.backup.state_machine import LEASE_MS
from loggos.client.admin_api import AdminClient, AdminError
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.streams.backup import PartitionCut

RENEW_EVERY_S: Final = 10.0
RETRY_DELAYS_S: Final = (0.05, 0.2, 0.5, 1.0, 2.0, 4.0, 8.0)  # together longer than it takes to fence a node and elect leaders
CUT_RETRY_DELAYS_S: Final = (0.05, 0.2, 0.5, 1.0, 2.0)  # how long a data process may lag behind the log when a backup begins

Result = TypeVar("Result")


class SourceError(Exception):
    """One node could not serve a request of a backup. Another node, or a later attempt, may succeed."""


class BackupSession:
    """A client that takes one backup through the cluster's admin API, from `begin` to `end`.

    `begun` has the backup's name and nodes, and `cuts` has the offset range to copy of every partition. `sleep` waits for the
    given seconds before a retry.
    """

    begun: Begun
    cuts: list[PartitionCut]

    def __init__(self, api: AdminClient, sleep: Callable[[float], None] = time.sleep) -> None:
        self._api = api
        self._sleep = sleep
        self._given: dict[int, str] = {}  # the console addresses that the user named, by node
        self._nodes: dict[int, AdminClient] = {}
        self._failures: Counter[int] = Counter()
        self._renewed_s = 0.0

    def connect(self) -> None:
        """Ask each configured admin API address for its node's id, so that the backup reads from that node at that address.

        The addresses that nodes advertise may not work from outside the cluster. Raises ConnectError if no node responds, and
        AdminError if the user may not take backups.
        """
        errors = []
        for address in self._api.consoles:
            try:
                self._given.setdefault(self._api.at([address]).call("backup/node"), address)
            except (ConnectError, OutcomeUnknown) as error:
                errors.append(str(error))
        if not self._given:
            raise ConnectError("; ".join(errors) or "no console address is known: name one with --console")
        self._api = self._api.at(list(self._given.values()))

    def begin(self, location: str, after: str) -> None:
        """Begin a backup to `location`, and ask each partition's leader which offsets to copy.

        Its name will sort after the name `after`, which may be empty. While a partition has no leader, this starts over. Raises
        BackupError after the last attempt.
        """
        client = secrets.token_hex(8)
        for attempt, delay_s in enumerate((*RETRY_DELAYS_S, None)):
            try:
                self._begin_once(location, after, client, attempt)
                return
            except (SourceError, ConnectError, OutcomeUnknown) as error:
                if delay_s is None:
                    raise BackupError(f"cannot begin a backup: {error}") from None
                self._sleep(delay_s)

    def _begin_once(self, location: str, after: str, client: str, attempt: int) -> None:
        self._renewed_s = time.monotonic()
        response = self._api.call(
            "backup/begin", timeout_s=LEASE_MS / 1000, location=location, after=after, client=client, attempt=attempt
        )
        begun = self.begun = msgspec.convert(response, Begun, strict=False)
        addresses = begun.consoles | self._given
        self._nodes = {node: self._api.at([address]) for node, address in addresses.items()}
        self._api = self._api.at(list(dict.fromkeys([*self._api.consoles, *addresses.values()])))
        try:
            if begun.offline:
                raise SourceError(f"partitions have no leader ({', '.join(begun.offline)}): start the nodes that store them")
            self.cuts = [cut for node in begun.leaders for cut in self._cuts_of(node)]
            if len(self.cuts) != begun.partitions:
                raise SourceError("the leaders of partitions keep changing: see `loggos status`")
        except BaseException:
            self.end(is_complete=False, is_empty=True)
            raise

    def _cuts_of(self, node: int) -> list[PartitionCut]:
        read = lambda node: self.read(node, ReadCuts(self.begun.name))
        data = self._first_result([node], read, CUT_RETRY_DELAYS_S)
        return msgspec.msgpack.decode(data, type=list[PartitionCut])

    def renew_if_due(self) -> None:
        """Renew the running backup, so that nodes continue to delete nothing, if RENEW_EVERY_S have passed since last time.

        Raises AdminError if the backup has already expired.
        """
        if time.monotonic() - self._renewed_s > RENEW_EVERY_S:
            self._renewed_s = time.monotonic()
            with suppress(ConnectError, OutcomeUnknown):  # the lease outlasts an election, and `confirm` has the last word
                self._api.call("backup/renew", name=self.begun.name)

    def confirm(self) -> None:
        """Check that the backup has not expired, which proves that no node deleted data while it was being copied.

        Raises AdminError if it has expired, and BackupError if the cluster cannot be reached.
        """
        for delay_s in (*RETRY_DELAYS_S, None):
            try:
                self._api.call("backup/renew", name=self.begun.name)
                return
            except (ConnectError, OutcomeUnknown) as error:
                if delay_s is None:
                    raise BackupError(f"cannot complete the backup: {error}") from None
                self._sleep(delay_s)

    def end(self, *, is_complete: bool, is_empty: bool = False) -> None:
        """End the backup, so that nodes resume deleting and compacting. If the cluster is unreachable, it expires by itself."""
        with suppress(ConnectError, OutcomeUnknown, AdminError):
            self._api.call("backup/end", name=self.begun.name, is_complete=is_complete, is_empty=is_empty)

    # --- reading ----------------------------------------------------------------------------------------------------------------

    @property
    def nodes(self) -> list[int]:
        """The ids of the nodes whose console addresses are known."""
        return list(self._nodes)

    def read_state(self, number: int) -> bytes:
        """Return part `number` of the snapshot of the cluster's metadata that was saved for this backup. Raises BackupError."""
        read = lambda node: self._call(node, "backup/state", name=self.begun.name, number=number)
        return self.from_any([self.begun.node], read, "the replicated state", "run the backup again")

    def read(self, node: int, request: AnyDataRequest) -> bytes:
        """Send `node` a request for partition or block data, and return the response. Raises SourceError if that node fails."""
        return self._call(node, "backup/data", request=request)

    def _call(self, node: int, route: str, **arguments: object) -> bytes:
        self.renew_if_due()
        if node not in self._nodes:
            raise SourceError("it is down, or its admin API is off")
        try:
            return bytes(self._nodes[node].call(route, timeout_s=30.0, **arguments))
        except (ConnectError, OutcomeUnknown) as error:
            raise SourceError(str(error)) from None

    def from_any(self, nodes: Iterable[int], attempt: Callable[[int], Result], what: str, advice: str) -> Result:
        """Call `attempt(node)` on each of `nodes` in turn, for several rounds, and return the first successful result.

        If all fail, raises BackupError with `what`, the data that could not be read, and `advice` for the operator.
        """
        try:
            return self._first_result(list(dict.fromkeys(nodes)), attempt, RETRY_DELAYS_S)
        except SourceError as error:
            raise BackupError(f"cannot read {what} ({error}): {advice}") from None

    def _first_result(self, nodes: list[int], attempt: Callable[[int], Result], delays_s: tuple[float, ...]) -> Result:
        reasons: dict[int, str] = {}
        for delay_s in (0.0, *delays_s):
            if delay_s:
                self._sleep(delay_s)
            for node in sorted(nodes, key=self._failures.__getitem__):  # a node that is down costs its timeout only once
                try:
                    return attempt(node)
                except SourceError as error:
                    self._failures[node] += 1
                    reasons[node] = str(error)
        raise SourceError("; ".join(f"node {node}: {reason}" for node, reason in reasons.items()) or "no node has it")
