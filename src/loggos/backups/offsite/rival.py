"""Finds out whether a schedule's store belongs to another cluster, a *rival*, and makes this cluster yield to a higher one."""

from __future__ import annotations

import time
from collections.abc import Collection
from contextlib import suppress

import msgspec

from loggos.backups.capture.store_claim import OutrankedError, claim_store
from loggos.backups.repository.repository import Repository
from loggos.client.admin_api import AdminClient, AdminError
from loggos.protocols.api.settings import SETTINGS_LIST, SETTINGS_PUT
from loggos.protocols.succession import ORIGIN, Origin


def read_origin(api: AdminClient) -> tuple[Origin, int]:
    """Return the cluster's origin, and the version of its setting. Raises the errors of `AdminClient.send`."""
    for row in api.send(SETTINGS_LIST(kind=ORIGIN)):
        with suppress(msgspec.MsgspecError):
            return msgspec.convert(row["value"], Origin), row["version"]
        return Origin(), row["version"]
    return Origin(), 0


def claim_or_yield(api: AdminClient, repository: Repository, history: Collection[str]) -> Origin:
    """Return the cluster's origin if it may write to the store. Otherwise record that it yields, and raise OutrankedError."""
    origin, version = read_origin(api)
    try:
        claim_store(repository, origin, history)
    except OutrankedError as error:
        if error.is_related and not origin.yielded:
            yielded = origin.yielding(error.evidence, error.wall_ms)
            with suppress(AdminError):  # The owner has taken over meanwhile, or another step was faster.
                api.send(SETTINGS_PUT(kind=ORIGIN, name=ORIGIN, value=yielded, expected=version))
        raise
    return origin


def unknown_backup(newest: str, history: Collection[str]) -> str:
    """Return why the store is a rival's if the cluster has not taken the newest backup there, or ""."""
    if newest in history:
        return ""
    return f"another cluster has taken the newest backup there, {newest}, so a restore would return that cluster"


def take_over(api: AdminClient) -> None:
    """Rank the cluster above its original and all copies. Raises the errors of `AdminClient.send`."""
    origin, _ = read_origin(api)
    api.send(SETTINGS_PUT(kind=ORIGIN, name=ORIGIN, value=origin.taking_over(time.time_ns() // 1_000_000)))
