"""`loggos user`: manage the users of a secured cluster, and write their profiles."""

from __future__ import annotations

import json
import os
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Final

from msgspec.structs import replace
from typer import Argument, Option

from loggos.base.errors import ConfigError
from loggos.cli.connection import AdminOptions
from loggos.cli.exit_codes import warn
from loggos.cli.framework import JsonOption, cluster_rules, command_group
from loggos.cli.tables import show
from loggos.client.admin_api import AdminClient
from loggos.client.membership import blank_profile, with_addresses, workloads_notice
from loggos.protocols.api.security import SECURITY_CLIENT_SETTINGS
from loggos.protocols.api.users import USERS_ADD, USERS_LIST, USERS_REMOVE, USERS_RETIRE, USERS_ROTATE, USERS_SET_ROLES
from loggos.security.profile import Profile, load_advertised_profile

user_app = command_group("Manage the users of a secured cluster, and write their profiles.")

_FILE_NAME_CHARS_MAX: Final = 64  # the cluster rejects a longer user name, with a better message than the file system

UserName = Annotated[str, Argument(metavar="NAME", help="Name of the user")]
Roles = Annotated[
    list[str] | None, Option("--role", metavar="ROLE", help="A role of the user; repeatable. `admin` may do anything")
]
Output = Annotated[Path | None, Option("--output", "-o", metavar="FILE", help="The profile to write [default: NAME.profile]")]


@user_app.command()
@cluster_rules("prefers_profile")
def add(
    admin: AdminOptions,
    name: UserName,
    roles: Roles = None,
    output: Output = None,
    as_json: JsonOption = False,
    reuse_name: Annotated[
        bool, Option("--reuse-name", help="Allow the name of a removed user, whose files and znode ACLs then apply to this one")
    ] = False,
) -> None:
    """Add a user, and write its profile.

    The profile holds the only copy of the user's secret. The user can do nothing until it gets a grant.

    Example: loggos user add alice --role analysts
    """
    api = admin.secured_client()
    path = _profile_path(name, output)
    if os.path.lexists(path):
        raise ConfigError(f"{path} already exists: name another file with --output")
    blank = _blank_profile(api, name, path)
    added = api.send(USERS_ADD(name=name, roles=tuple(roles or ()), reuse_name=reuse_name))
    replace(blank, secret=added["secret"]).save(path.resolve())
    _report(name, path, as_json)
    if api.profile is not None and api.profile.ssh:
        warn(f'{path} lacks your key ssh: outside the private network, its user adds a line such as ssh = "USER@MACHINE"')


@user_app.command()
@cluster_rules("prefers_profile")
def ls(admin: AdminOptions, as_json: JsonOption = False) -> None:
    """List the users, with their roles and the dates of their secrets.

    Example: loggos user ls
    """
    users = admin.secured_client().send(USERS_LIST())
    if as_json:
        print(json.dumps({"users": users}))
        return
    rows = []
    for user in users:
        dates = (datetime.fromtimestamp(ms / 1000, UTC).date().isoformat() for ms in user["secrets_created_ms"])
        rows.append((user["name"], " ".join(user["roles"]), " ".join(dates)))
    show("users", ("name", "roles", "secrets created"), rows)


@user_app.command()
@cluster_rules("prefers_profile")
def rm(admin: AdminOptions, name: UserName) -> None:
    """Remove a user and its grants, and close its connections.

    The workloads that the user applied keep running, and the command names them. Those with a bucket lose access to it, so
    apply them as another user first.

    Example: loggos user rm alice
    """
    removal = admin.secured_client().send(USERS_REMOVE(name=name))
    print(f"Removed user {name}. {workloads_notice(removal)}".rstrip())


@user_app.command()
@cluster_rules("prefers_profile")
def rotate(
    admin: AdminOptions,
    name: UserName,
    keep_old: Annotated[bool, Option("--keep-old", help="Keep the earlier secrets valid until --finish")] = False,
    finish: Annotated[bool, Option("--finish", help="Create no secret, and remove all but the latest")] = False,
    output: Output = None,
    as_json: JsonOption = False,
) -> None:
    """Give a user another secret, and write its profile.

    The old secret and the user's S3 access keys stop working at once. To rotate without downtime and keep the keys, add
    --keep-old, deploy the profile, and then run the command with --finish.
    If you rotate your own secret, the profile in use is updated.

    Example: loggos user rotate alice --keep-old
    """
    if finish and (keep_old or output):
        raise ConfigError("--finish creates no secret: leave out --keep-old and --output")
    api = admin.secured_client()
    if finish:
        removed = api.send(USERS_RETIRE(name=name))["removed"]
        print(json.dumps({"removed": removed}) if as_json else f"Old secrets of {name} removed: {removed}.")
        return
    is_own = admin.secrets is None and api.profile is not None and api.profile.user == name
    path = _profile_path(name, output or (admin.profile if is_own else None))
    blank = _blank_profile(api, name, path)
    # The caller's own secret stays valid until the next one is saved, so that a lost response or a full disk locks nobody out.
    rotation = api.send(USERS_ROTATE(name=name, keep_old=keep_old, keep_own=is_own))
    replace(blank, secret=rotation["secret"]).save(path.resolve())  # a symbolic link's target must not keep the old secret
    if is_own and not keep_old:
        api.send(USERS_RETIRE(name=name))
    if rotation.get("revoked_access_keys"):
        warn(f"the access keys of {name} were revoked too: replace them with `loggos access-key create {name}`")
    _report(name, path, as_json)


@user_app.command("set-roles")
@cluster_rules("prefers_profile")
def set_roles(admin: AdminOptions, name: UserName, roles: Roles = None) -> None:
    """Replace a user's roles.

    Example: loggos user set-roles alice --role analysts --role billing
    """
    admin.secured_client().send(USERS_SET_ROLES(name=name, roles=tuple(roles or ())))
    print(f"Roles of {name}: {', '.join(roles or ['none'])}.")


def _profile_path(name: str, output: Path | None) -> Path:
    """Return the path for a user's credentials file: `output`, or else NAME.profile. Raises ConfigError if it is not writable.

    Call this before the user's secret is created, because a secret that cannot be saved is lost.
    """
    path = (output or Path(f"{name[:_FILE_NAME_CHARS_MAX].replace('/', '_')}.profile")).expanduser()
    if os.path.isdir(path) or not os.access(os.path.dirname(os.path.realpath(path)), os.W_OK | os.X_OK):
        raise ConfigError(f"cannot write the profile {path}: name a file in a writable directory with --output")
    return path


def _blank_profile(api: AdminClient, name: str, path: Path) -> Profile:
    """Return client settings for the user `name` with the cluster's current addresses and CAs. The caller adds the secret.

    If they will replace a profile at `path`, that one's load balancer is kept. Raises ConfigError if the file at `path` is not a
    profile of this user and cluster, because it may hold the only copy of a secret.
    """
    assert api.profile is not None
    settings = api.send(SECURITY_CLIENT_SETTINGS())
    blank = blank_profile(api.profile, name, settings)
    if not os.path.lexists(path):
        return blank
    former = load_advertised_profile(path)
    if former.user != name:
        raise ConfigError(f"{path} is the profile of another user: name another file with --output")
    if not former.shares_authority(blank):
        raise ConfigError(f"{path} trusts another CA, so it may be of another cluster: delete it, or use --output")
    return with_addresses(replace(former, ca=blank.ca), settings["nodes"])


def _report(name: str, path: Path, as_json: bool) -> None:
    if as_json:
        print(json.dumps({"user": name, "profile": str(path.resolve())}))
    else:
        print(f"Wrote the profile of {name} to {path}. Use it with --profile or LOGGOS_PROFILE.")
