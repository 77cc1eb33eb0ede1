"""The table of the rights that each WebHDFS operation needs on a secured cluster (safety rule 36).

A right follows from the request alone, never from the state of the namespace. So no concurrent change can make a request touch
more than was checked. The price is that an operation that could affect a subtree needs its right on the whole subtree, even if
the path turns out to be a file. Only a move into a public prefix depends on state: the rules of that bucket when it is requested.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from loggos.files.namespace import object_names
from loggos.files.objects import public
from loggos.files.path_grants import MissingRight, PathGrants
from loggos.files.webhdfs import objects, open_files, write_operations
from loggos.files.webhdfs.call import WebHdfsCall
from loggos.security.grants import ADMIN_ROLE, Operation

READ, WRITE, CREATE, DELETE = Operation.READ, Operation.WRITE, Operation.CREATE, Operation.DELETE
ALTER, DESCRIBE = Operation.ALTER, Operation.DESCRIBE


Rule = Callable[[WebHdfsCall, PathGrants], Iterator[MissingRight]]  # yields what is missing; may raise for an invalid parameter


def _tree(grants: PathGrants, operation: Operation, path: str) -> Iterator[MissingRight]:
    if not grants.allows_tree(operation, path):
        yield MissingRight(f"the right {operation.name} on {path} and everything below it", path, operation.name)


def _on_path(operation: Operation) -> Rule:
    return lambda call, grants: grants.missing(operation, call.path)


def _on_tree(operation: Operation) -> Rule:
    return lambda call, grants: _tree(grants, operation, call.path)


def _on_object(*operations: Operation) -> Rule:
    """Return the rule of an operation on an object, which is the same as through S3."""

    def rule(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
        path = object_names.tree_path(objects.key_path(call))
        for operation in operations:
            yield from grants.missing(operation, path)

    return rule


def any_user(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
    """Report no missing right. This is the check for WebHDFS operations that every signed-in user may use."""
    return iter(())


def administrator(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
    """Yield the role `admin` as a missing right. This is the check for WebHDFS operations that only administrators may use."""
    yield MissingRight(f"the role {ADMIN_ROLE}", call.path)


def _see(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
    return grants.missing_to_see(call.path)


def _check_access(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
    yield from _see(call, grants)
    for letter, operation in (("r", READ), ("w", WRITE)):
        if letter in call.text("fsaction"):
            yield from grants.missing(operation, call.path)


def _open_files(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
    for path in open_files.requested_paths(call):
        yield from grants.missing(READ, path)


def _list_directories(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
    for path in open_files.requested_paths(call):
        yield from grants.missing_to_see(path)


def _make_directories(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
    if not grants.leads_to(CREATE, call.path):
        yield from grants.missing(CREATE, call.path)


def _create(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
    yield from grants.missing(CREATE, call.path)
    if call.flag("overwrite") or "OVERWRITE" in call.text("createflag").upper():
        yield from grants.missing(WRITE, call.path)


def _delete(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
    return _tree(grants, DELETE, call.path) if call.flag("recursive") else grants.missing(DELETE, call.path)


def _rename(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
    """Yield the rights that the user lacks for a RENAME, which needs DELETE on the source and CREATE on the target.

    Overwriting needs WRITE too. A rename must also neither make unreadable data readable, nor move data out of the reach of a
    deny grant.
    """
    target = write_operations.rename_target(call)
    yield from _tree(grants, DELETE, call.path)
    yield from _tree(grants, CREATE, target)
    if "OVERWRITE" in write_operations.rename_options(call):
        yield from grants.missing(WRITE, target)
    if grants.allows_part_of_tree(READ, target) or public.is_exposed_by_move(call.machine.tree, call.path, target):
        yield from _tree(grants, READ, call.path)
    if deny := grants.escaped_deny(call.path, target):
        yield MissingRight(f"the right {deny.operation.name} on {deny.name}, to move it", deny.name)


def _concat(call: WebHdfsCall, grants: PathGrants) -> Iterator[MissingRight]:
    yield from grants.missing(WRITE, call.path)
    is_readable = grants.allows(READ, call.path)
    for source in write_operations.concat_sources(call):
        yield from grants.missing(DELETE, source)
        if is_readable or public.is_exposed_by_move(call.machine.tree, source, call.path):
            yield from grants.missing(READ, source)


def depends_on_public_rules(call: WebHdfsCall, grants: PathGrants) -> bool:
    """Return whether the request may move data that its user cannot read, so that its check needs current state."""
    return call.op == "CONCAT" or (call.op == "RENAME" and not grants.allows_tree(READ, call.path))


_OPERATIONS_BY_RULE: Final[tuple[tuple[Rule, str], ...]] = (
    (any_user, "GETHOMEDIRECTORY GETTRASHROOT GETTRASHROOTS GETSERVERDEFAULTS GETSTATUS GETNODES GETSNAPSHOTTABLEDIRECTORYLIST"),
    (any_user, "GETSTORAGE GETDELEGATIONTOKEN RENEWDELEGATIONTOKEN CANCELDELEGATIONTOKEN"),
    (_see, "GETFILESTATUS GETFILELINKSTATUS GETLINKTARGET LISTSTATUS LISTSTATUS_BATCH GETACLSTATUS GETSNAPSHOTLIST"),
    (_see, "GETSTORAGEPOLICY GETALLSTORAGEPOLICY GETECPOLICY GETECPOLICIES GETECCODECS GETREPLICAS"),
    (_check_access, "CHECKACCESS"),
    (_on_tree(DESCRIBE), "GETCONTENTSUMMARY GETQUOTAUSAGE FSCK GETSNAPSHOTDIFF GETSNAPSHOTDIFFLISTING"),
    (_on_path(READ), "OPEN GETFILECHECKSUM GETFILEBLOCKLOCATIONS GET_BLOCK_LOCATIONS GETXATTRS LISTXATTRS"),
    (_on_path(READ), "GETOBJECTHEADERS"),
    (_open_files, "OPENFILES"),
    (_list_directories, "LISTDIRECTORIES"),
    (_on_object(CREATE, WRITE), "PUTOBJECT"),
    (_on_object(DELETE), "DELETEOBJECT"),
    (_make_directories, "MKDIRS"),
    (_create, "CREATE CREATESYMLINK"),
    (_on_path(WRITE), "APPEND TRUNCATE SETREPLICATION SETTIMES SETXATTR REMOVEXATTR"),
    (_on_path(WRITE), "SETSTORAGEPOLICY UNSETSTORAGEPOLICY SATISFYSTORAGEPOLICY SETECPOLICY UNSETECPOLICY"),
    (_delete, "DELETE"),
    (_rename, "RENAME"),
    (_concat, "CONCAT"),
    (_on_path(ALTER), "SETPERMISSION SETOWNER SETACL MODIFYACLENTRIES REMOVEACLENTRIES REMOVEDEFAULTACL REMOVEACL"),
    (_on_tree(ALTER), "CREATESNAPSHOT RENAMESNAPSHOT DELETESNAPSHOT"),
    (administrator, "ALLOWSNAPSHOT DISALLOWSNAPSHOT SETQUOTA SETQUOTABYSTORAGETYPE ENABLEECPOLICY DISABLEECPOLICY"),
    (administrator, "SETNODE SCRUB BALANCE RESTORES3METADATA"),
)
RIGHTS: Final[dict[str, Rule]] = {op: rule for rule, ops in _OPERATIONS_BY_RULE for op in ops.split()}
