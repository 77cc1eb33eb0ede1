"""Does for a running instance what Patroni leaves to an administrator. Nothing here chooses a primary."""

from __future__ import annotations

import json
import logging
import os
import time
from dataclasses import replace
from typing import Any, Final
from urllib.parse import urlsplit

from loggos.databases.postgres.instance.configuration import shared_configuration
from loggos.databases.postgres.instance.instance import Instance
from loggos.databases.postgres.instance.modules import Extensions
from loggos.databases.postgres.instance.planned_stop import drain, switch_over
from loggos.databases.postgres.instance.postmaster import (
    awaited_position,
    ending_clients,
    hasten_shutdown,
    kill_orphans,
    position_of,
)
from loggos.databases.postgres.instance.programs import DatabaseError
from loggos.databases.postgres.instance.server import Server
from loggos.databases.postgres.instance.signs import state_signs
from loggos.fleet.managed.postgres.names import member_name

logger = logging.getLogger("loggos.postgres")

FAILED_STARTS_MAX: Final = 5
CALM_S: Final = 15.0  # between the checks of an instance that gives no sign of a change; Patroni logs each that it notices
STALLED_CHECKS: Final = 10  # in a row, after which a standby that neither streams nor replays looks for the cause
STARTING_CHECKS: Final = 5  # after so many, a standby that does not open yet has the primary write a record
HANDOVER_S: Final = 10  # for which a stopping primary waits until a standby is synchronous
_OLDEST_SEGMENT: Final = "SELECT min(right(name, 16)) FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'"


def _is_calm(status: dict[str, Any]) -> bool:
    has_role = status["role"] == "primary" or status.get("replication_state") == "streaming"
    return has_role and not status.get("pending_restart")


class Upkeep:
    """The launcher calls `check` periodically, and `hand_over` once."""

    def __init__(self, instance: Instance, extensions: Extensions) -> None:
        self._instance = instance
        self._has_run = False
        self._failed_starts = 0
        self._extensions = extensions
        self._has_restarted = False
        self._position = 0
        self._limits_position = 0
        self._stalled_checks = 0
        self._starting_checks = 0
        self._failure = ""
        self._signs: object = None  # from before the last status
        self._calm_until_s = 0.0

    @property
    def _server(self) -> Server:
        return self._instance.server

    @property
    def cannot_start(self) -> bool:
        """Whether PostgreSQL keeps failing to start. Patroni would retry for ever, and so hide a bad revision."""
        return not self._has_run and self._failed_starts >= FAILED_STARTS_MAX

    def check(self, log_lines: int) -> None:
        """Do what is due, given how many lines the instance has logged. A failure is logged, and the next call tries again."""
        signs = log_lines, state_signs(self._instance.data)
        if signs == self._signs and time.monotonic() < self._calm_until_s:
            return
        self._calm_until_s = 0.0
        try:
            status = self._server.api("/patroni")
            self._failed_starts += status["state"] == "start failed"
            if status["state"] == "running":
                self._has_run = True
                hasten_shutdown(self._instance.data)
                self._check_running(status)
                if _is_calm(status) and signs == self._signs:  # the status may lag behind a sign, so it is read twice
                    self._calm_until_s = time.monotonic() + CALM_S
                self._signs = signs
            else:
                kill_orphans(self._instance.data, os.getppid())  # the task's shim adopts them
                if status["state"] == "starting":  # After a rewind, it stays so until it has replayed the primary's WAL.
                    position = awaited_position(self._instance.data)
                    self._follow_replay(position, is_waiting=position > 0)
                    self._hasten_opening()
        except DatabaseError as error:
            if self._has_run and str(error) != self._failure:
                logger.warning("the instance's upkeep failed: %s", error)
            self._failure = str(error)

    def _check_running(self, status: dict[str, Any]) -> None:
        is_primary = status["role"] == "primary"
        is_streaming = status.get("replication_state") == "streaming"
        position = status.get("xlog", {}).get("replayed_location") or 0
        self._follow_replay(position, is_waiting=not is_primary and not is_streaming)
        if is_streaming and not self._saved_strictness():  # a database that has a standby must not commit without one
            self._server.api("/config", {"synchronous_mode_strict": True}, method="PATCH")
        if status.get("pending_restart") and not self._has_restarted:
            self._restart_for_lower_limits(is_primary)
        self._extensions.check(is_primary=is_primary)

    def _follow_replay(self, position: int, *, is_waiting: bool) -> None:
        is_stalled = is_waiting and position == self._position
        self._position = position
        self._stalled_checks = self._stalled_checks + 1 if is_stalled else 0
        if self._stalled_checks >= STALLED_CHECKS:
            self._stalled_checks = 0
            self._clone_if_left_behind()

    def _hasten_opening(self) -> None:
        """Have the primary commit an empty transaction, which waits for no standby.

        A rewound standby opens once it has replayed up to where the primary was about to write. At the start of a page, that
        position follows the page's header, so only a further record reaches it, and an idle primary writes none.
        """
        self._starting_checks += 1
        if self._starting_checks % STARTING_CHECKS == 0:
            self._primary().sql("SELECT pg_current_xact_id()", database="postgres")

    def _saved_strictness(self) -> bool:
        """Read Patroni's copy of the shared configuration, which spares a request in each check."""
        try:
            return bool(json.loads((self._instance.data / "patroni.dynamic.json").read_bytes())["synchronous_mode_strict"])
        except (OSError, ValueError, KeyError):
            return False

    def _primary(self) -> Server:
        for member in self._server.api("/cluster")["members"]:
            if member["role"] == "leader" and "host" in member:
                api_port = urlsplit(member["api_url"]).port
                return replace(self._server, host=member["host"], port=member["port"], api_port=api_port)
        raise DatabaseError("the database has no primary")

    def _clone_if_left_behind(self) -> None:
        primary = self._primary()
        if 0 < self._position < position_of(primary.sql(_OLDEST_SEGMENT)) and primary.is_primary():
            logger.warning("the primary has removed the WAL that this standby needs, so it is cloned again")
            self._server.api("/reinitialize", {})

    def _restart_for_lower_limits(self, is_primary: bool) -> None:
        """Every instance starts as a standby, and so with at least the former primary's max_connections and the like."""
        is_own_change = self._server.api("/config")["postgresql"] == shared_configuration(self._instance, {})["postgresql"]
        if is_own_change and (is_primary or self._has_replayed_limits()):
            if is_primary:
                drain(self._server)
            with ending_clients(self._instance.data):
                self._server.api("/restart", {"restart_pending": True}, timeout_s=60)
            self._has_restarted = True

    def _has_replayed_limits(self) -> bool:
        """A standby learns the primary's limits from the WAL that the primary writes when it starts."""
        if not self._limits_position:
            primary = self._primary().api("/primary")
            if primary["state"] == "running" and not primary.get("pending_restart"):
                self._limits_position = primary.get("xlog", {}).get("location", 0)
        return 0 < self._limits_position <= self._position

    def hand_over(self) -> None:
        """If this is the primary, drain it, and have a standby take over if one can."""
        if not self._server.is_primary():
            return
        try:
            if self._await_successor():
                switch_over(self._server, member_name(self._instance.replica))
                return
        except DatabaseError as error:
            logger.warning("the switchover failed: %s", error)
        if self._server.is_primary():
            drain(self._server)

    def _await_successor(self) -> bool:
        """Return whether a standby that stays is synchronous, or has become so within HANDOVER_S."""
        for _ in range(HANDOVER_S):
            members = self._server.api("/cluster")["members"]
            staying = (each for each in members if not each.get("tags", {}).get("nosync"))  # a stopping standby sets that
            roles = {each["role"] for each in staying if each["state"] == "streaming"}
            if not roles or "sync_standby" in roles:
                return bool(roles)
            time.sleep(1)
        return False
