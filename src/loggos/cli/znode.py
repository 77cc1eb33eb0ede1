"""`loggos znode`: read, write and watch znodes, on Loggos or on Apache ZooKeeper."""

from __future__ import annotations

import json
import logging
import os
import posixpath
import sys
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Annotated, Any, Final, NamedTuple

from kazoo import exceptions
from kazoo.client import KazooClient
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.protocol.states import KeeperState
from typer import Argument, Option

from loggos.base.errors import ClientError, ConfigError
from loggos.base.limits import VALUE_BYTES_MAX
from loggos.base.task_identity import own_task, task_auth, task_ended_reason
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, JsonOption, command_group
from loggos.cli.json_values import bytes_fields
from loggos.cli.options import SECONDS, Size
from loggos.cli.probe import require_cluster
from loggos.cli.znode_mirror import mirror
from loggos.cli.zookeeper_options import connection_string, digest_auth
from loggos.client.connection.server_errors import describe_denial
from loggos.client.connection.sign_in import read_listeners_znode
from loggos.client.znode_etags import delete_if_match, etag_of, set_if_match
from loggos.client.znode_quotas import QuotaStatus, list_quotas, remove_quota, set_quota
from loggos.client.znodes import check_path, check_value, delete_descendants, in_tree_order, walk
from loggos.protocols.node_discovery import discovering_client
from loggos.protocols.znode_quota import QUOTA_ROOT, QuotaLimits
from loggos.protocols.znode_ttl import TTL_REQUIREMENT
from loggos.security.kazoo_tls import kazoo_options

znode_app = command_group("Read, write and watch znodes, on Loggos or on Apache ZooKeeper.")

ZnodePath = Annotated[str, Argument(metavar="PATH", help="Absolute path of the znode")]
Version = Annotated[int | None, Option("--version", min=0, max=2**31 - 1, help="Fail unless the znode's data has this version")]
IfMatch = Annotated[
    str | None, Option("--if-match", metavar="ETAG", help="Fail if it was changed or created again since --json showed this etag")
]
Auth = Annotated[
    str, Option("--auth", envvar="LOGGOS_AUTH", metavar="USER:PASSWORD", help="Digest credentials, for znodes with an ACL")
]

CONNECT_TIMEOUT_S: Final = 10.0  # long enough for an election
_ANY_VERSION: Final = -1
_CONNECTION_ERRORS: Final = (exceptions.ConnectionLoss, exceptions.SessionExpiredError, exceptions.OperationTimeoutError)
_REJECTIONS: Final = {
    exceptions.NodeExistsError: "it already exists. Change its value with `loggos znode set`",
    exceptions.NotEmptyError: "it has children. Add --recursive to delete them too",
    exceptions.BadVersionError: "its version differs from --version. Read it again with `loggos znode get --json`",
    exceptions.NoAuthError: "its ACL or your grants do not allow that. Give credentials with --auth, or ask for `loggos grant`",
    exceptions.NoChildrenForEphemeralsError: "its parent is ephemeral, and cannot have children",
    exceptions.BadArgumentsError: "the path is invalid or reserved",
    exceptions.QuotaExceededError: "that would exceed a hard quota or a limit of the server. See `loggos znode quota ls`",
    exceptions.UnimplementedError: f"the server lacks this operation: {TTL_REQUIREMENT}",
}


@contextmanager
def zookeeper_session(cluster: ClusterChoice, auth: str, action: str, path: str) -> Iterator[KazooClient]:
    """Yield a connected ZooKeeper client, and turn its errors into messages of the form "cannot ACTION znode PATH: reason"."""
    check_path(path)
    digests = digest_auth(auth)
    hosts = connection_string(cluster.hosts)
    require_cluster(hosts, cluster.profile)
    warnings.filterwarnings("ignore", "No chroot path exists")  # the first request reports that as a missing znode
    silent = logging.Logger("loggos.cli.znode", logging.CRITICAL + 1)
    profile = cluster.profile
    options = kazoo_options(profile) if profile is not None else {"auth_data": task_auth(hosts)}
    options["auth_data"] += digests
    client = discovering_client(hosts, profile, logger=silent, **options)
    states: list[str] = []  # after a rejection, kazoo reports only that it is closed
    client.add_listener(lambda _: states.append(client.client_state))
    try:
        client.start(CONNECT_TIMEOUT_S)
        if profile is not None:
            read_listeners_znode(client, profile.user, CONNECT_TIMEOUT_S)
        elif task := own_task(hosts):
            with suppress(exceptions.KazooException):
                client.exists_async("/").wait(CONNECT_TIMEOUT_S)  # it is answered after the task's auth request
            if KeeperState.AUTH_FAILED in states:
                raise CommandError(Situation.REJECTED, task_ended_reason(task))
        yield client
    except KazooTimeoutError:
        raise Situation.NO_LEADER.error(address=cluster.hosts) from None
    except exceptions.NoNodeError:
        raise Situation.NOT_FOUND.error(kind="znode", name=path, command="loggos znode tree") from None
    except _CONNECTION_ERRORS:
        if action == "read":
            raise Situation.NO_CLUSTER.error(
                address=cluster.hosts, reason="the connection was lost", option="--cluster"
            ) from None
        message = f"the connection was lost while trying to {action} znode {path}. Check the outcome with `loggos znode get`"
        raise CommandError(Situation.OUTCOME_UNKNOWN, message) from None
    except exceptions.KazooException as error:
        reason = _REJECTIONS.get(type(error), f"the server responded with {type(error).__name__}. See `loggos status`")
        if isinstance(error, exceptions.NoAuthError) and profile is not None:
            reason = describe_denial(profile.user, client.chroot + path, "read" if action == "read" else "")
        raise CommandError(Situation.REJECTED, f"cannot {action} znode {path}: {reason}") from None
    finally:
        client.stop()
        client.close()


@contextmanager
def _rejecting() -> Iterator[None]:
    """Report a ClientError as a request that was rejected."""
    try:
        yield
    except ClientError as error:
        raise CommandError(Situation.REJECTED, str(error)) from None


def _require_one_guard(version: int | None, etag: str | None) -> None:
    if version is not None and etag is not None:
        raise ConfigError("--if-match covers all that --version does: give only one of the two")


def _read_value(value: str) -> bytes:
    data = sys.stdin.buffer.read(VALUE_BYTES_MAX + 1) if value == "-" else os.fsencode(value)
    return check_value(data)


def _stat_fields(stat: Any) -> dict[str, int | str]:
    return {
        "version": stat.version,
        "children_version": stat.cversion,
        "acl_version": stat.aversion,
        "created_zxid": stat.czxid,
        "modified_zxid": stat.mzxid,
        "created_ms": stat.ctime,
        "modified_ms": stat.mtime,
        "ephemeral_owner": stat.ephemeralOwner,
        "bytes": stat.dataLength,
        "child_count": stat.numChildren,
        "etag": etag_of([stat]),
    }


@znode_app.command("ls")
def list_children(
    path: ZnodePath = "/", cluster: ClusterOption = DEFAULT_CHOICE, auth: Auth = "", as_json: JsonOption = False
) -> None:
    """List the children of a znode.

    Example: loggos znode ls /app
    """
    with zookeeper_session(cluster, auth, "read", path) as client:
        children = sorted(client.get_children(path))
    for line in [json.dumps({"path": path, "children": children})] if as_json else children:
        print(line)


@znode_app.command("get")
def get_value(path: ZnodePath, cluster: ClusterOption = DEFAULT_CHOICE, auth: Auth = "", as_json: JsonOption = False) -> None:
    """Print the value of a znode.

    A pipe or file receives the exact bytes. With --json, the output also has the znode's versions, times and etag.

    Example: loggos znode get /app/config
    """
    with zookeeper_session(cluster, auth, "read", path) as client:
        data, stat = client.get(path)
    if as_json:
        print(json.dumps({"path": path, **bytes_fields("value", data), **_stat_fields(stat)}))
    elif sys.stdout.isatty():
        text = (data or b"").decode("utf-8", "replace").removesuffix("\n")
        print(escape_controls(text))
    else:
        sys.stdout.buffer.write(data or b"")


@znode_app.command("set")
def set_value(
    path: ZnodePath,
    value: Annotated[str, Argument(metavar="VALUE", help="The value, or - to read it from standard input")],
    version: Version = None,
    if_match: IfMatch = None,
    cluster: ClusterOption = DEFAULT_CHOICE,
    auth: Auth = "",
    as_json: JsonOption = False,
) -> None:
    """Replace the value of an existing znode.

    A value that begins with a hyphen must follow `--`, as in `loggos znode set /limit -- -1`. A znode that is deleted and created
    again starts at version 0, which only --if-match notices.

    Example: loggos znode set /app/config blue --version 0
    """
    _require_one_guard(version, if_match)
    data = _read_value(value)
    with zookeeper_session(cluster, auth, "set", path) as client, _rejecting():
        if if_match is None:
            stat = client.set(path, data, _ANY_VERSION if version is None else version)
        else:
            stat = set_if_match(client, path, data, if_match)
    if as_json:
        print(json.dumps({"path": path, **_stat_fields(stat)}))


@znode_app.command("create")
def create(
    path: ZnodePath,
    value: Annotated[str, Argument(metavar="VALUE", help="The value, or - to read it from standard input")] = "",
    parents: Annotated[bool, Option("--parents", "-p", help="Create missing parents")] = False,
    sequential: Annotated[bool, Option("--sequential", help="Append a sequence number to the name")] = False,
    ttl: Annotated[
        float | None, SECONDS.within(None).option(help="Delete it once it is childless and unchanged for this long")
    ] = None,
    cluster: ClusterOption = DEFAULT_CHOICE,
    auth: Auth = "",
    as_json: JsonOption = False,
) -> None:
    """Create a persistent znode with an open ACL, and print its path.

    Example: loggos znode create --parents /app/config green
    """
    data = _read_value(value)
    with zookeeper_session(cluster, auth, "create", path) as client:
        try:
            if ttl is None:
                created = client.create(path, data, sequence=sequential, makepath=parents)
            else:
                created = _create_with_ttl(client, path, data, ttl, sequential=sequential, parents=parents)
        except exceptions.NoNodeError:
            message = f"cannot create znode {path}: its parent does not exist. Add --parents to create it"
            raise CommandError(Situation.REJECTED, message) from None
    print(json.dumps({"path": created}) if as_json else created)


def _create_with_ttl(client: KazooClient, path: str, data: bytes, ttl: float, *, sequential: bool, parents: bool) -> str:
    from loggos.client.znode_creation import add_create, commit_async, created_path  # the other commands start faster without it

    transaction = client.transaction()
    add_create(transaction, path, data, sequence=sequential, ttl=ttl)
    if parents:
        client.ensure_path(posixpath.dirname(path if sequential else path.rstrip("/")) or "/")
    return created_path(commit_async(transaction).get())


@znode_app.command("rm")
def remove(
    path: ZnodePath,
    recursive: Annotated[bool, Option("--recursive", "-r", help="Also delete all znodes below it")] = False,
    version: Version = None,
    if_match: IfMatch = None,
    cluster: ClusterOption = DEFAULT_CHOICE,
    auth: Auth = "",
    as_json: JsonOption = False,
) -> None:
    """Delete a znode.

    --recursive deletes znodes one by one. With --if-match and the etag from `loggos znode tree --json`, it deletes up to 1,000
    znodes at once, or none if any has changed.

    Example: loggos znode rm --recursive /app
    """
    if not path.strip("/") and path:
        raise ConfigError("the root znode cannot be deleted: name a znode below it")
    if recursive and version is not None:
        raise ConfigError("--version cannot guard a recursive delete: use --if-match instead")
    _require_one_guard(version, if_match)
    with zookeeper_session(cluster, auth, "delete", path) as client, _rejecting():
        if if_match is None:
            deleted = 1 + (delete_descendants(client, path) if recursive else 0)
            client.delete(path, _ANY_VERSION if version is None else version)
        else:
            deleted = delete_if_match(client, path, if_match, recursive=recursive)
    if as_json:
        print(json.dumps({"path": path, "deleted": deleted}))


@znode_app.command("tree")
def tree(
    path: ZnodePath = "/",
    depth: Annotated[int | None, Option(min=0, help="Levels to descend [default: all]")] = None,
    cluster: ClusterOption = DEFAULT_CHOICE,
    auth: Auth = "",
    as_json: JsonOption = False,
) -> None:
    """Show a znode and all znodes below it.

    Example: loggos znode tree /app --depth 2
    """
    with zookeeper_session(cluster, auth, "read", path) as client:
        found = in_tree_order(walk(client, path, depth))
    if as_json:
        unreadable = [each for each, _, stat in found if stat is None]
        etag = {} if unreadable or depth is not None else {"etag": etag_of(stat for _, _, stat in found)}
        print(json.dumps({"paths": [each for each, _, _ in found], "unreadable": unreadable, **etag}))
        return
    for each, level, stat in found:
        print("  " * level + (posixpath.basename(each) if level else each) + ("" if stat else "  (not readable)"))


class _Snapshot(NamedTuple):
    data: bytes | None
    stat: Any
    children: list[str]


def _events(before: _Snapshot | None, after: _Snapshot | None) -> list[str]:
    """Return the events that lead from one state of a znode to the next. None is a znode that does not exist."""
    if before is None:
        return [] if after is None else ["created"]
    if after is None:
        return ["deleted"]
    if before.stat.czxid != after.stat.czxid:
        return ["deleted", "created"]
    changes = {"changed": before.stat.mzxid != after.stat.mzxid, "children": before.children != after.children}
    return [event for event, has_happened in changes.items() if has_happened]


def _snapshots(client: KazooClient, path: str) -> Iterator[_Snapshot | None]:
    """Yield a znode's value, stat and children (None if it is absent): at once, and after each watch event or reconnection."""
    notified = threading.Event()

    def wake(_: object) -> None:
        notified.set()

    client.add_listener(wake)  # a watch does not survive its session
    while True:
        notified.clear()
        try:
            if client.exists(path, wake) is None:
                yield None
            else:
                data, stat = client.get(path)
                yield _Snapshot(data, stat, sorted(client.get_children(path, wake)))
        except exceptions.NoNodeError:
            continue  # deleted between two reads
        except _CONNECTION_ERRORS:
            pass  # the listener fires when the client has reconnected
        notified.wait()


def _changes(client: KazooClient, path: str) -> Iterator[dict[str, Any]]:
    snapshots = _snapshots(client, path)
    state = next(snapshots)
    events = ["absent" if state is None else "exists"]
    while True:
        for event in events:
            change: dict[str, Any] = {"event": event, "path": path}
            if state is not None and event != "deleted":
                change |= {**bytes_fields("value", state.data), "version": state.stat.version, "children": state.children}
            yield change
        previous, state = state, next(snapshots)
        events = _events(previous, state)


@znode_app.command("watch")
def watch(
    path: ZnodePath,
    count: Annotated[int | None, Option(min=1, help="Exit after this many changes [default: run until Ctrl-C]")] = None,
    cluster: ClusterOption = DEFAULT_CHOICE,
    auth: Auth = "",
    as_json: JsonOption = False,
) -> None:
    """Print the state of a znode, and then one line for each change.

    The first line is `exists` or `absent`. Changes are `created`, `changed`, `children` and `deleted`. Changes in quick
    succession may appear as one. The command reconnects if its node fails.

    Example: loggos znode watch /app/config --json
    """
    with zookeeper_session(cluster, auth, "read", path) as client:
        for change in islice(_changes(client, path), None if count is None else count + 1):
            key = "children" if change["event"] == "children" else "value"
            detail = f" {json.dumps(change[key], ensure_ascii=False)}" if key in change else ""
            print(json.dumps(change) if as_json else escape_controls(f"{change['event']} {path}{detail}"), flush=True)


znode_app.command("mirror")(mirror)

quota_app = command_group("Limit the number of znodes and the bytes in a subtree.")
znode_app.add_typer(quota_app, name="quota")


_QUOTA_BYTES = Size("B", bare="B", low="-1", high=str(2**63 - 1))


def _limit_option(help_text: str) -> Any:
    return Option(min=-1, max=2**63 - 1, metavar="N", help=help_text)


def _quota_fields(quota: QuotaStatus) -> dict[str, object]:
    limits = (quota.limits or QuotaLimits())._asdict()
    return {"path": quota.path, "count": quota.znodes, "bytes": quota.data_bytes, **limits, "malformed": quota.limits is None}


def _usage_text(used: int | None, unit: str, soft: int | None, hard: int | None) -> str:
    limits = [
        f"{kind} limit {limit:,}{' exceeded' if (used or 0) > limit else ''}"
        for kind, limit in (("soft", soft), ("hard", hard))
        if limit is not None
    ]
    return f"{unit} {'unknown' if used is None else f'{used:,}'} ({', '.join(limits) or 'no limit'})"


def _quota_line(quota: QuotaStatus) -> str:
    if quota.limits is None:
        return f"{quota.path}: its limits are malformed. Replace them with `loggos znode quota set`"
    znodes = _usage_text(quota.znodes, "znodes", quota.limits.soft_count, quota.limits.hard_count)
    data = _usage_text(quota.data_bytes, "bytes", quota.limits.soft_bytes, quota.limits.hard_bytes)
    return f"{quota.path}: {znodes}, {data}"


@quota_app.command("set")
def quota_set(
    path: ZnodePath,
    soft_count: Annotated[int | None, _limit_option("Log a warning above this many znodes, including PATH")] = None,
    soft_bytes: Annotated[int | None, _QUOTA_BYTES.option(help="Log a warning above this many bytes of data")] = None,
    hard_count: Annotated[int | None, _limit_option("Reject writes above this many znodes, including PATH")] = None,
    hard_bytes: Annotated[int | None, _QUOTA_BYTES.option(help="Reject writes above this many bytes of data")] = None,
    cluster: ClusterOption = DEFAULT_CHOICE,
    auth: Auth = "",
    as_json: JsonOption = False,
) -> None:
    """Set limits on a znode and all znodes below it.

    Limits that are not given stay as they are, and -1 removes one.

    Example: loggos znode quota set /app --soft-count 800 --hard-count 1000
    """
    given = QuotaLimits(soft_count, soft_bytes, hard_count, hard_bytes)
    limits = {name: limit for name, limit in given._asdict().items() if limit is not None}
    if not limits:
        raise ConfigError("no limit is given: add --soft-count, --soft-bytes, --hard-count or --hard-bytes")
    with zookeeper_session(cluster, auth, "set the quota of", path) as client, _rejecting():
        try:
            quota = set_quota(client, path, **limits)
        except (exceptions.BadVersionError, exceptions.NodeExistsError):
            raise CommandError(Situation.REJECTED, f"another client has just changed the quota of {path}. Try again") from None
    print(json.dumps(_quota_fields(quota)) if as_json else _quota_line(quota))


@quota_app.command("ls")
def quota_list(
    path: ZnodePath = "/", cluster: ClusterOption = DEFAULT_CHOICE, auth: Auth = "", as_json: JsonOption = False
) -> None:
    """List the quotas above, at and below a path, with their usage.

    Example: loggos znode quota ls /app
    """
    with zookeeper_session(cluster, auth, "read", QUOTA_ROOT) as client:
        quotas = list_quotas(client, path)
    if as_json:
        print(json.dumps({"quotas": [_quota_fields(quota) for quota in quotas]}))
    else:
        print("\n".join(map(_quota_line, quotas)) or "No quotas. Set one with `loggos znode quota set`.")


@quota_app.command("rm")
def quota_remove(path: ZnodePath, cluster: ClusterOption = DEFAULT_CHOICE, auth: Auth = "", as_json: JsonOption = False) -> None:
    """Remove the quota of a path. Its znodes stay.

    Example: loggos znode quota rm /app
    """
    with zookeeper_session(cluster, auth, "remove the quota of", path) as client:
        if not remove_quota(client, path):
            raise Situation.NOT_FOUND.error(kind="quota", name=path, command="loggos znode quota ls")
    if as_json:
        print(json.dumps({"path": path}))
