"""`loggos access-key`: manage the keys with which S3 clients sign in to a secured cluster."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Annotated

from typer import Argument

from loggos.cli.connection import AdminOptions
from loggos.cli.framework import JsonOption, command_group
from loggos.cli.tables import show
from loggos.protocols.api.access_keys import ACCESS_KEYS_CREATE, ACCESS_KEYS_LIST, ACCESS_KEYS_REVOKE, ListedKey

access_key_app = command_group("Manage the access keys of S3 clients.")


@access_key_app.command()
def create(
    admin: AdminOptions,
    user: Annotated[str, Argument(metavar="[USER]", help="The user who gets the key [default: you]", show_default=False)] = "",
    as_json: JsonOption = False,
) -> None:
    """Create an access key, and print it with its secret.

    The key has its user's rights on files. The secret is shown only once. Only an administrator may name another user.

    Example: loggos access-key create alice
    """
    key = admin.secured_client().send(ACCESS_KEYS_CREATE(user=user))
    variables = f"AWS_ACCESS_KEY_ID={key['access_key_id']}\nAWS_SECRET_ACCESS_KEY={key['secret_access_key']}"
    print(json.dumps(key) if as_json else variables)


@access_key_app.command()
def ls(
    admin: AdminOptions,
    user: Annotated[str, Argument(metavar="[USER]", help="List only this user's keys", show_default=False)] = "",
    as_json: JsonOption = False,
) -> None:
    """List your access keys, or as an administrator those of all users and tasks.

    Example: loggos access-key ls
    """
    keys = admin.secured_client().send(ACCESS_KEYS_LIST(user=user))
    if as_json:
        print(json.dumps({"access_keys": keys}))
        return
    rows = [(key["access_key_id"], key["user"], _time(key["created_ms"]), _note(key)) for key in keys]
    show("access keys", ("id", "user", "created", "note"), rows)


@access_key_app.command()
def revoke(admin: AdminOptions, key_id: Annotated[str, Argument(metavar="ID", help="The id of the access key")]) -> None:
    """Revoke an access key, with its presigned URLs and its transfers in progress.

    Example: loggos access-key revoke LGAKEXAMPLE234567ABC
    """
    revoked = admin.secured_client().send(ACCESS_KEYS_REVOKE(access_key_id=key_id))
    print(f"Revoked access key {key_id} of {revoked['user']}.")


def _time(ms: int) -> str:
    return f"{datetime.fromtimestamp(ms / 1000, UTC):%Y-%m-%d %H:%M} UTC"


def _note(key: ListedKey) -> str:
    if not key["is_readable"]:
        return "cannot be decrypted: revoke it"
    if key["task_ended_ms"]:
        return f"task {key['task']}, ended {_time(key['task_ended_ms'])}"
    return f"task {key['task']}" if key["task"] else ""
