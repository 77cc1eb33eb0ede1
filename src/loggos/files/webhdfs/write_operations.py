"""The WebHDFS operations that change the namespace without a request body. Each is one change on the replicated log."""

from __future__ import annotations

from loggos.files.commands import Concat, Delete, MakeDirectories, Rename, RenameMode, SetReplication, Truncate
from loggos.files.context import paced
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpResponse
from loggos.files.limits import CONCAT_SOURCES_MAX, REPLICATION_MAX
from loggos.files.namespace import checks, paths, traversal
from loggos.files.namespace.inodes import STICKY, Directory, File
from loggos.files.webhdfs.call import EMPTY, SHORT_MAX, Operations, WebHdfsCall, boolean, invalid_parameter


def replication(call: WebHdfsCall) -> int:
    """Return the requested replication factor, or the configured default."""
    count = call.number("replication", call.files.context.section.replication, 1, SHORT_MAX)
    if count > REPLICATION_MAX:
        what = f"Requested replication factor of {count} exceeds maximum of {REPLICATION_MAX}"
        raise FilesError(ErrorKind.IO, f"{what} for {call.path}, clientName={call.by.address}")
    return count


def _other_path(name: str, text: str) -> str:
    if not text.startswith("/"):
        raise invalid_parameter(name, f'Invalid parameter value: {name} = "{text}" is not an absolute path.')
    return paths.validate(text)


def rename_target(call: WebHdfsCall) -> str:
    """Return the destination of a RENAME."""
    return _other_path("destination", paths.collapse_slashes(call.required("destination")))


def rename_options(call: WebHdfsCall) -> list[str]:
    """Return the options of a RENAME, in upper case."""
    return call.words("renameoptions", ("NONE", "OVERWRITE", "TO_TRASH"))


def concat_sources(call: WebHdfsCall) -> tuple[str, ...]:
    """Return the sources of a CONCAT."""
    sources = tuple([_other_path("sources", text) for text in call.required("sources").split(",")])
    if len(sources) > CONCAT_SOURCES_MAX:
        raise FilesError(
            ErrorKind.HADOOP_ARGUMENT,
            f"concat: {len(sources)} sources, and the limit is {CONCAT_SOURCES_MAX}: use several calls",
        )
    return sources


async def make_directories(call: WebHdfsCall) -> HttpResponse:
    """MKDIRS: create a directory and its missing parents."""
    change = MakeDirectories(call.by, call.path, call.mode("permission", 0o755), call.mode("unmaskedpermission", None))
    return boolean(await call.files.sender.submit(change))


async def rename(call: WebHdfsCall) -> HttpResponse:
    """RENAME: move a file or directory. With `renameoptions`, a failure is an error instead of the result false."""
    target = rename_target(call)
    options = rename_options(call)
    if "TO_TRASH" in options or "/.Trash/" in f"{target}/":  # The trash is emptied with the superuser's permissions.
        await _check_deletable(call)
    if call.flag("ascreate"):
        await _check_overwritable(call, target)
    if "OVERWRITE" in options:
        onto = RenameMode.OVERWRITE
    elif options:
        onto = RenameMode.REFUSE
    else:
        onto = RenameMode.MOVE_INTO
    is_done = await call.files.sender.submit(Rename(call.by, call.path, target, onto))
    return EMPTY if options else boolean(is_done)


async def _check_overwritable(call: WebHdfsCall, path: str) -> None:
    """Raise FilesError if a file at `path` is being uploaded, or if the user may not write it.

    A client may publish an upload by renaming it onto `path`. This applies the checks of an overwriting CREATE to that rename.
    """
    await call.files.read_barrier()
    file = checks.resolve_for_write(call.machine.tree, call.by, path).node
    if isinstance(file, File):
        call.machine.leases.check_not_leased(file, path, "CREATE_FILE")
        checks.check_access(call.by, file, path, checks.WRITE)


async def delete(call: WebHdfsCall) -> HttpResponse:
    """DELETE: remove a file or directory."""
    if recursive := call.flag("recursive"):
        await _check_deletable(call)
    return boolean(await call.files.sender.submit(Delete(call.by, call.path, recursive)))


async def _check_deletable(call: WebHdfsCall) -> None:
    """Raise FilesError unless the user may delete the whole subtree at the request's path.

    The user needs rwx on every non-empty directory in it, and each entry must be removable, which a sticky bit can prevent.
    """
    if call.by.is_super:
        return
    await call.files.read_barrier()
    resolved = checks.resolve_for_write(call.machine.tree, call.by, call.path)
    if isinstance(resolved.node, Directory) and resolved.names:
        checks.check_parent_write(call.by, resolved)
        async for path, node in paced(traversal.descendants(call.machine.tree, call.path, resolved.node, directories_only=True)):
            if isinstance(node, Directory) and node.children:
                checks.check_access(call.by, node, path, checks.READ | checks.WRITE | checks.EXECUTE)
                protects_entries = node.mode & STICKY or checks.writes_by_grant(call.by, node)
                async for name, child in paced(traversal.children(call.machine.tree, node) if protects_entries else ()):
                    checks.check_removable(call.by, node, child, paths.child(path, name))


async def truncate(call: WebHdfsCall) -> HttpResponse:
    """TRUNCATE: shorten a file."""
    call.required("newlength")
    if (length := call.number("newlength", None)) is None:
        raise invalid_parameter("newlength", "it must be a number.")
    return boolean(await call.files.sender.submit(Truncate(call.by, call.path, length)))


async def concat(call: WebHdfsCall) -> HttpResponse:
    """CONCAT: move the contents of other files to the end of a file."""
    await call.files.sender.submit(Concat(call.by, call.path, concat_sources(call)))
    return EMPTY


async def set_replication(call: WebHdfsCall) -> HttpResponse:
    """SETREPLICATION: set a file's replication factor."""
    return boolean(await call.files.sender.submit(SetReplication(call.by, call.path, replication(call))))


OPERATIONS: Operations = {
    ("PUT", "MKDIRS"): make_directories,
    ("PUT", "RENAME"): rename,
    ("DELETE", "DELETE"): delete,
    ("POST", "TRUNCATE"): truncate,
    ("POST", "CONCAT"): concat,
    ("PUT", "SETREPLICATION"): set_replication,
}
