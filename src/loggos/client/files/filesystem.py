"""The fsspec file system for `loggos://HOST:PORT[,…]/path`, which pandas, pyarrow, DuckDB and Dask can use. It also works with
Apache HDFS.

Nothing is cached, so every result reflects the cluster's current state. A failed request is never reported as a missing file.
Creating a file system sends no request. It can be pickled, shared by threads, and used after a fork.
"""

from __future__ import annotations

import errno
import io
import os
import posixpath
import shutil
import time
import weakref
from collections.abc import Iterator, Sequence
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from functools import lru_cache, partial
from glob import has_magic
from typing import TYPE_CHECKING, Any, NamedTuple

from fsspec import AbstractFileSystem
from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.implementations.local import LocalFileSystem
from fsspec.utils import isfilelike, stringify_path

from loggos.base.errors import ClientError
from loggos.base.file_modes import Permissions, allowed_bits
from loggos.base.run_ahead import change_all
from loggos.base.task_identity import own_task
from loggos.base.users import hadoop_user
from loggos.client.files.atomic_write import AtomicUpload, atomic_local_file, body_of
from loggos.client.files.bulk import Planned, copies, downloads, local_size, read_ahead, uploads, writes
from loggos.client.files.copy_modes import copy_directory, local_permissions, permissions_of, restricted_mode
from loggos.client.files.credentials import ProfileArgument, ProfileFile
from loggos.client.files.errors import os_error
from loggos.client.files.failover import NodeSelector
from loggos.client.files.limits import CLUSTERS_KEPT, OPEN_PIN_S, PART_BYTES, PIECE_BYTES, STREAM_PIN_S, TIMEOUT_S
from loggos.client.files.listings import error_handler, file_info, file_infos, listed_name, walk_trees
from loggos.client.files.open_files import Appender, CompressingWriter, Reader, TextWriter, Writer
from loggos.client.files.patterns import Glob, as_pattern, copy_plan, expand_paths, move_plan
from loggos.client.files.transfers import run_transfers
from loggos.client.files.webhdfs import FileStatus, WebHdfs
from loggos.client.resolver.target import is_under_test, resolve
from loggos.client.timeouts import is_number

if TYPE_CHECKING:
    from loggos.client.locking.held import BaseHeld

_shared_nodes = lru_cache(CLUSTERS_KEPT)(NodeSelector)


class BlockLocation(NamedTuple):
    """The hosts that store a byte range of a file."""

    offset: int
    length: int
    hosts: tuple[str, ...]


class _StrictLocalFileSystem(LocalFileSystem):  # type: ignore[misc]
    """The local file system, except that a directory that cannot be listed is an error, and is not taken for an empty one."""

    def walk(self, path: str, maxdepth: int | None = None, topdown: bool = True, on_error: Any = None, **options: Any) -> Any:
        return super().walk(path, maxdepth, topdown, error_handler(on_error), **options)


def _check_no_skipped_links(sources: list[str]) -> None:
    """Raise OSError if a local path is a link to a folder whose entries are not among `sources`, as fsspec follows no links."""
    parents = {os.path.dirname(path) for path in sources}
    for path in sources:
        if path not in parents and os.path.islink(path) and os.path.isdir(path) and os.listdir(path):
            reason = "Nothing was copied, because a link to a folder would arrive empty: use `loggos fs put`, which follows links"
            raise OSError(errno.ENOTSUP, reason, path)


class LoggosFileSystem(AbstractFileSystem):  # type: ignore[misc]
    """An fsspec file system on Loggos or on any other WebHDFS server.

    - `cluster`: the cluster's ZooKeeper addresses. The default is $LOGGOS_CLUSTER, and then as for `loggos.connect`.
    - `webhdfs`: the HTTP addresses of WebHDFS servers, to use instead of `cluster`.
    - `user`: the user name. The default is $HADOOP_USER_NAME, or else the user of this process. A profile has its own.
    - `timeout`: how many seconds to wait for a node's response, and for how long to try other nodes.
    - `lock`: a lock's path and fencing token; see `fenced`.
    - `profile`: for a secured cluster, a profile or its path. The default is $LOGGOS_PROFILE, and False means none. A pickle
      holds the path of a profile that came from a file, and otherwise the profile with its secret.

    Every method that creates a file also accepts `replication`, `blocksize`, `permission` (such as 0o640) and `create_parent`.
    Without `permission`, a file is not more open than the one that it replaces, nor a copy than its source.
    """

    protocol = "loggos"
    root_marker = "/"
    cachable = False  # fsspec would keep one instance per thread forever. Connections are shared through NodeSelector.

    def __init__(
        self,
        cluster: str = "",
        *,
        webhdfs: str = "",
        user: str = "",
        timeout: float = TIMEOUT_S,
        lock: tuple[str, int] | None = None,
        profile: ProfileArgument = None,
        **options: Any,
    ) -> None:
        super().__init__(**options)
        if not is_number(timeout) or not 0 < timeout < float("inf"):
            raise ClientError(f"timeout={timeout!r} is invalid: give a number of seconds above 0")
        target = resolve(cluster or None, profile, may_imply=not webhdfs and not is_under_test())
        self.profile = target.profile
        if self.profile is not None:
            if user not in ("", self.profile.user):
                raise ClientError(f"user={user!r} is not the profile's user, {self.profile.user}: use that user's profile")
            user = self.profile.user
        self.cluster = "" if webhdfs else target.hosts
        nodes = _shared_nodes(self.cluster, webhdfs, timeout, self.profile)
        self.api = WebHdfs(nodes, user or hadoop_user(), lock, own_task(self.cluster))
        self._settings: dict[str, Any] = {"webhdfs": webhdfs, "user": self.api.user, "timeout": timeout, "lock": lock}
        self._settings["profile"] = target.credentials or False

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the file system with its effective address and user, because the receiver's environment variables may differ."""
        return partial(type(self), **self._settings), (self.cluster,)

    def to_dict(self, **options: Any) -> dict[str, Any]:
        """Return the arguments for `from_dict` and `to_json`. A profile that came from a file is given by its path."""
        source = self.storage_options.get("profile")
        if isinstance(source, ProfileFile):
            self.storage_options["profile"] = source.path
        return dict(super().to_dict(**options))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, LoggosFileSystem) and (self.cluster, self._settings) == (other.cluster, other._settings)

    def __hash__(self) -> int:
        return hash(self.cluster)

    def __repr__(self) -> str:
        return f"<LoggosFileSystem at {self.cluster or self._settings['webhdfs']}, as {self.api.user}>"

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(one) for one in path]
        text = stringify_path(path)
        if text.startswith("loggos://"):  # Not parsed as a URL, because a name may contain ? and #.
            text = text.removeprefix("loggos://").partition("/")[2]
        return posixpath.normpath("/" + text.lstrip("/"))

    @staticmethod
    def _get_kwargs_from_urls(path: str) -> dict[str, str]:
        cluster = path.partition("://")[2].partition("/")[0]
        return {"cluster": cluster} if cluster else {}

    def unstrip_protocol(self, name: str) -> str:
        """Return the full loggos:// URL of a path."""
        return f"loggos://{self.cluster.partition('/')[0]}{self._strip_protocol(name)}"

    @property
    def is_loggos(self) -> bool:
        """Whether the server is Loggos, and not another WebHDFS server."""
        return self.api.nodes.is_loggos

    def fenced(self, lock: str | BaseHeld, token: int | None = None) -> LoggosFileSystem:
        """Return a view of this file system whose changes raise LockLost unless `lock` is held when they take effect.

        `lock` is either the result of acquiring a lock, or that result's `full_path` together with its fencing `token`. Only a
        Loggos server supports this.
        """
        if not isinstance(lock, str):
            lock, token = getattr(lock, "full_path", ""), getattr(lock, "token", None)
        if not lock or token is None:
            raise ClientError("fenced() takes the `held` of `with cluster.lock(…) as held`, or a lock's path and its token")
        return type(self)(self.cluster, **{**self._settings, "lock": (lock, token)})

    # --- metadata ---------------------------------------------------------------------------------------------------------------

    def info(self, path: str, **_: Any) -> dict[str, Any]:
        """Return the name, size, type and other attributes of a path. Raises FileNotFoundError."""
        path = self._strip_protocol(path)
        return file_info(path, self.api.status(path))

    def ls(self, path: str, detail: bool = False, **_: Any) -> list[Any]:
        """List a directory, as names or with `detail` as dicts. The temporary files of unfinished writes are omitted."""
        infos = file_infos(self.api.listing(self._strip_protocol(path)))
        if detail:
            return infos
        return [listed_name(info) if str(path).startswith("loggos://") else info["name"] for info in infos]

    def glob(self, path: str, maxdepth: int | None = None, **options: Any) -> Any:
        """Return the paths that match a glob pattern.

        Only directories that can contain a match are listed. An error in listing one is raised, and not treated as no match.
        """
        pattern = self._strip_protocol(path)
        if not has_magic(pattern) or (maxdepth is not None and maxdepth < 1):
            return super().glob(pattern, maxdepth, **options)
        kinds = {"directory"} if str(path).endswith("/") else {"directory", "file"}
        if not options.get("withdirs", True):
            kinds.remove("directory")
        matches = Glob(self, pattern, maxdepth, error_handler(options.get("on_error"))).matches()
        found = {info["name"]: info for info in matches if info["type"] in kinds}
        return dict(sorted(found.items())) if options.get("detail") else sorted(found)

    def expand_path(
        self, path: Any, recursive: bool = False, maxdepth: int | None = None, assume_literal: bool = False, **_: Any
    ) -> list[str]:
        """Return the paths that match glob patterns and, with `recursive`, all paths below the matching directories.

        An existing name is taken literally, even if it looks like a pattern.
        """
        return expand_paths(self, path, recursive, maxdepth, assume_literal)

    def _kind(self, path: str) -> str | None:
        return (self.api.look(self._strip_protocol(path)) or {}).get("type")

    def exists(self, path: str, **_: Any) -> bool:
        """Return whether the path exists. A failed request raises an error, and is never reported as a missing path."""
        return self._kind(path) is not None

    def isdir(self, path: str) -> bool:
        """Return whether the path is a directory."""
        return self._kind(path) == "DIRECTORY"

    def isfile(self, path: str) -> bool:
        """Return whether the path is a file."""
        return self._kind(path) == "FILE"

    def modified(self, path: str) -> datetime:
        """Return the modification time in UTC."""
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)

    def ukey(self, path: str) -> str:
        """Return a string that changes when the file's content changes."""
        return "{ino}-{size}-{mtime}".format_map(self.info(path))

    def block_locations(self, path: str) -> list[BlockLocation]:
        """Return the hosts that store each block of a file."""
        blocks = self.api.get("GETFILEBLOCKLOCATIONS", self._strip_protocol(path))["BlockLocation"]
        return [BlockLocation(block["offset"], block["length"], tuple(block["hosts"])) for block in blocks]

    # --- directories, renames and copies ----------------------------------------------------------------------------------------

    def mkdir(self, path: str, create_parents: bool = True, **_: Any) -> None:
        """Create a directory. Raises FileExistsError if the path exists."""
        if not create_parents:
            self.api.status(self._parent(path))
        self.makedirs(path)

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        """Create a directory and its missing parents. Raises FileExistsError if the path exists, unless `exist_ok` is true."""
        if not exist_ok and self.exists(path):
            raise os_error(errno.EEXIST, path)
        self.api.set("MKDIRS", self._strip_protocol(path))

    def rmdir(self, path: str) -> None:
        """Delete an empty directory."""
        if self.isfile(path):
            raise os_error(errno.ENOTDIR, path)
        self.rm_file(path)

    def rm_file(self, path: str) -> None:
        """Delete one file or empty directory, without expanding patterns."""
        self.api.delete(self._strip_protocol(path))

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Delete paths or patterns permanently, without using the trash. Without `maxdepth`, each tree is deleted atomically."""
        if maxdepth is not None:
            super().rm(path, recursive, maxdepth)
            return
        change_all(lambda one: self.api.delete(one, recursive), reversed(self._select(path)), str)

    def _select(self, paths: Any) -> list[str]:
        """Expand paths and glob patterns into the sorted paths to delete.

        Unlike `expand_path`, this accepts an empty list, and raises FileNotFoundError if any one pattern has no match.
        """
        found: set[str] = set()
        for given in [paths] if isinstance(paths, str | os.PathLike) else paths:
            path = self._strip_protocol(given)
            found.update([path] if as_pattern(self, path) is None else self.expand_path(given))
        return sorted(found)

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **_: Any) -> None:
        """Move paths into a directory or over a file, like the command `mv`. Each rename is atomic and copies no data."""
        if maxdepth is not None:
            raise ClientError("mv() moves whole directories and takes no maxdepth: select the files with a glob")
        for old, new in move_plan(self, path1, path2):
            self.makedirs(self._parent(new), exist_ok=True)
            self.api.rename(old, new, overwrite=True)

    def copy(
        self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, on_error: Any = None, **options: Any
    ) -> None:
        """Copy files or directories within this file system."""
        sources, targets = copy_plan(self, path1, self, path2, recursive, maxdepth)
        plan = [Planned(source, target) for source, target in zip(sources, targets, strict=False)]
        callback = options.pop("callback", DEFAULT_CALLBACK)
        skips_missing = recursive if on_error is None else on_error != "raise"  # fsspec's rule
        ignored = (FileNotFoundError,) if skips_missing else ()
        run_transfers(copies(self, plan, **options), len(plan), callback, ignored=ignored)

    def get(
        self,
        rpath: Any,
        lpath: Any,
        recursive: bool = False,
        callback: Any = DEFAULT_CALLBACK,
        maxdepth: Any = None,
        **options: Any,
    ) -> None:
        """Download files or directories to the local file system."""
        sources, targets = copy_plan(self, rpath, LocalFileSystem(), lpath, recursive, maxdepth)
        plan = [Planned(source, target) for source, target in zip(sources, targets, strict=True)]
        run_transfers(downloads(self, plan, **options), len(plan), callback)

    def put(
        self,
        lpath: Any,
        rpath: Any,
        recursive: bool = False,
        callback: Any = DEFAULT_CALLBACK,
        maxdepth: Any = None,
        **options: Any,
    ) -> None:
        """Upload local files or directories. An invalid name does not stop the other files; its error is raised at the end."""
        sources, targets = copy_plan(_StrictLocalFileSystem(), lpath, self, rpath, recursive, maxdepth)
        if recursive and maxdepth is None:
            _check_no_skipped_links(sources)
        plan = [Planned(source, target, local_size(source)) for source, target in zip(sources, targets, strict=True)]
        invalid_names = errno.EINVAL, errno.EILSEQ, errno.ENAMETOOLONG
        run_transfers(uploads(self, plan, **options), len(plan), callback, invalid_names)

    def rename_atomically(self, old: str, new: str, overwrite: bool = False) -> None:
        """Rename to exactly the path `new`, never into a directory.

        Raises FileNotFoundError if `old` or the parent of `new` is missing, and FileExistsError if `new` exists and `overwrite`
        is false.
        """
        self.api.rename(self._strip_protocol(old), self._strip_protocol(new), overwrite)

    # --- contents --------------------------------------------------------------------------------------------------------------

    def open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: Any = None,
        compression: str | None = None,
        **options: Any,
    ) -> Any:
        """Open a file in the mode "r", "w", "x" or "a", as text or with "b" as bytes.

        With "w" and "x", the file appears atomically when it is closed. With "a", each `flush` makes the written bytes visible.
        """
        if "b" not in mode and "r" not in mode:
            text = {key: options.pop(key) for key in ("encoding", "errors", "newline") if key in options}
            binary = self.open(path, mode.replace("t", "") + "b", block_size, cache_options, compression, **options)
            wrapper = TextWriter(binary, **text)
            binary.wrapper = weakref.ref(wrapper)
            return wrapper
        codec = None if "r" in mode else get_compression(stringify_path(path), compression)
        if codec:
            file = super().open(path, mode, block_size, **options)
            return CompressingWriter(compr[codec](file, mode="w"), file)
        return super().open(path, mode, block_size, cache_options, compression, **options)

    def _open(self, path: str, mode: str = "rb", autocommit: bool = True, **options: Any) -> Reader | Writer | Appender:
        path = self._strip_protocol(path)
        if mode == "rb":
            version = self.api.versioned_status(path, OPEN_PIN_S)
            return Reader(self, path, version, file_info(path, version), **options)
        if mode in ("wb", "xb"):
            part_bytes = max(options.get("blocksize") or PART_BYTES, 1)
            return Writer(path, self._new_upload(path, mode == "wb", options), part_bytes, autocommit)
        if mode != "ab" or not autocommit:
            raise io.UnsupportedOperation(f"{path} cannot be opened as {mode!r}: use r, w, x, or outside of a transaction a")
        with suppress(FileExistsError):
            self.pipe_file(path, b"", "create", **options)
        status = self.api.status(path)
        if status["type"] == "DIRECTORY":
            raise os_error(errno.EISDIR, path)
        return Appender(path, self.api, status["length"])

    def _new_upload(self, path: str, overwrite: bool, options: dict[str, Any]) -> AtomicUpload:
        if not overwrite and options.get("fails_early", True) and self.exists(path):  # The rename makes the final check.
            raise os_error(errno.EEXIST, path)
        mode = options.get("permission")
        if mode is None:
            mode = restricted_mode(self.api, path, options.get("copy_of", Permissions()), replaces=overwrite)
        creation = {
            "replication": options.get("replication"),
            "blocksize": options.get("blocksize"),
            "permission": None if mode is None else f"{mode:o}",
            "createparent": options.get("create_parent"),
        }
        return AtomicUpload(self.api, path, overwrite, creation)

    def stream(self, path: str, start: int | None = None, end: int | None = None) -> Iterator[bytes]:
        """Yield a file's bytes from offset `start` to `end` in chunks, from a single request.

        This is the fastest way to read a large file.
        """
        path = self._strip_protocol(path)
        return self._stream_version(path, self.api.versioned_status(path, STREAM_PIN_S), start, end)

    def _stream_version(self, path: str, version: FileStatus, start: int | None, end: int | None) -> Iterator[bytes]:
        if version["type"] == "DIRECTORY":
            raise os_error(errno.EISDIR, path)
        return self.api.read(path, version, *slice(start, end).indices(version["length"])[:2])

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **_: Any) -> bytes:
        """Return a file's bytes, or those from offset `start` to `end`. Negative offsets count from the end, as in a slice."""
        if min(start or 0, end or 0) >= 0:
            return self.api.content(self._strip_protocol(path), start or 0, end)
        return b"".join(self.stream(path, start, end))

    def cat(self, path: Any, recursive: bool = False, on_error: str = "raise", **options: Any) -> Any:
        """Return a file's bytes, or for a list or pattern a dict of the bytes by path. Small files are read in batches."""
        if options:
            return super().cat(path, recursive, on_error, **options)
        paths = self.expand_path(path, recursive)
        is_one_path = isinstance(path, str | os.PathLike) and paths == [self._strip_protocol(path)]
        if is_one_path and not (recursive and self.isdir(path)):
            return self.cat_file(paths[0])
        contents = {}
        for one, fetched in zip(paths, read_ahead(self.api, paths), strict=True):
            if fetched is not None and fetched.content is not None:
                contents[one] = fetched.content
            elif not (recursive and self.isdir(one)):
                contents.update(super().cat([one], on_error=on_error))
        return contents

    def _small_files(self, paths: Sequence[str]) -> Iterator[tuple[dict[str, Any], bytes | None]]:
        """Yield the info dict and the content of each small file, and no content for another path. Jobs read their input so."""
        for path, fetched in zip(paths, read_ahead(self.api, paths), strict=True):
            yield ({}, None) if fetched is None else (file_info(path, fetched.status), fetched.content)

    def pipe(self, path: Any, value: Any = None, **options: Any) -> None:
        """Write bytes to a file, or those of a dict to its paths. Small files are written concurrently, in no fixed order."""
        if isinstance(path, dict):
            run_transfers(writes(self, path, **options), len(path), DEFAULT_CALLBACK)
        else:
            super().pipe(path, value, **options)

    def pipe_file(self, path: str, value: bytes, mode: str = "overwrite", **options: Any) -> None:
        """Write bytes to a file. `mode` is "overwrite", "create" or "append"."""
        with self.open(path, _open_mode(mode), **options) as file:
            file.write(value)

    def put_file(self, lpath: str, rpath: str, callback: Any = DEFAULT_CALLBACK, mode: str = "overwrite", **options: Any) -> None:
        """Upload one local file. `mode` is "overwrite", "create" or "append"."""
        rpath = self._strip_protocol(rpath)
        if os.path.isdir(lpath):
            copy_directory(self.api, rpath, local_permissions(lpath), options)
            return
        options["copy_of"] = local_permissions(lpath)
        with open(lpath, "rb") as source:
            size = os.fstat(source.fileno()).st_size
            callback.set_size(size)
            # The source can be read again for a retry, so it needs no buffering.
            if size > PIECE_BYTES and _open_mode(mode) != "ab" and not self._intrans:
                upload = self._new_upload(rpath, mode == "overwrite", options)
                upload.add(body_of(source, size, callback.absolute_update))
                upload.publish()
                return
            if size > PIECE_BYTES and mode == "append":  # one request, so that all of it is appended or nothing
                with self.open(rpath, "ab", **options) as file:
                    self.api.once("APPEND", file.path, body_of(source, size, callback.absolute_update))
                return
            with self.open(rpath, _open_mode(mode), **options) as file:
                shutil.copyfileobj(source, file, PIECE_BYTES)
            callback.absolute_update(size)

    def walk(self, path: str, maxdepth: int | None = None, topdown: bool = True, on_error: Any = None, **options: Any) -> Any:
        """Yield each directory with its subdirectories and files, like `os.walk`. `find` and `du` use this method.

        A directory that cannot be listed raises an error by default. fsspec's own method treats it as empty, so that a table
        would be read incompletely, and applies `on_error` only to the top directory.
        """
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        detail = options.get("detail", False)
        yield from walk_trees(self.api, [self._strip_protocol(path)], maxdepth, topdown, error_handler(on_error), detail)

    def get_file(self, rpath: str, lpath: Any = None, callback: Any = DEFAULT_CALLBACK, outfile: Any = None, **_: Any) -> None:
        """Download one file to a local path or a file object. A local file appears completely or not at all."""
        path = self._strip_protocol(rpath)
        version = self.api.versioned_status(path, STREAM_PIN_S)
        allowed = allowed_bits(permissions_of(version))
        if outfile is None and isfilelike(lpath):
            outfile = lpath
        if outfile is None and version["type"] == "DIRECTORY":
            os.makedirs(lpath, allowed, exist_ok=True)
            return
        callback.set_size(version["length"])
        with atomic_local_file(lpath, allowed) if outfile is None else nullcontext(outfile) as file:
            for piece in self._stream_version(path, version, None, None):
                file.write(piece)
                callback.relative_update(len(piece))

    def cp_file(self, path1: str, path2: str, callback: Any = DEFAULT_CALLBACK, mode: str = "overwrite", **options: Any) -> None:
        """Copy one file within this file system. The data passes through the client. `mode` is that of `put_file`."""
        source = self.info(path1)
        path2 = self._strip_protocol(path2)
        if source["type"] == "directory":
            copy_directory(self.api, path2, permissions_of(source), options)
            return
        with self.open(path2, _open_mode(mode), copy_of=permissions_of(source), **options) as file:
            for piece in self.stream(path1):
                callback.relative_update(file.write(piece))

    def touch(self, path: str, truncate: bool = True, **options: Any) -> None:
        """Create an empty file. An existing file is emptied, or with `truncate=False` only gets its modification time updated."""
        try:
            self.pipe_file(path, b"", "overwrite" if truncate else "create", **options)
        except FileExistsError:
            self.api.set("SETTIMES", self._strip_protocol(path), modificationtime=int(time.time() * 1000))

    def truncate(self, path: str, length: int) -> bool:
        """Shorten a file to `length` bytes. Returns False if HDFS is still recovering the last block."""
        return bool(self.api.once("TRUNCATE", self._strip_protocol(path), newlength=length))

    def concat(self, path: str, sources: Sequence[str]) -> None:
        """Atomically append other files of the same directory to a file, and delete them."""
        self.api.concat(self._strip_protocol(path), self._strip_protocol(list(sources)))

    # --- attributes and snapshots ----------------------------------------------------------------------------------------------

    def chmod(self, path: str, mode: int) -> None:
        """Set the permission bits of a path, such as 0o640."""
        self.api.set("SETPERMISSION", self._strip_protocol(path), permission=f"{mode:o}")

    def chown(self, path: str, owner: str | None = None, group: str | None = None) -> None:
        """Set the owner or the group of a path. None leaves the value unchanged."""
        self.api.set("SETOWNER", self._strip_protocol(path), owner=owner, group=group)

    def set_replication(self, path: str, replication: int) -> None:
        """Set a file's replication factor."""
        if not self.api.set("SETREPLICATION", self._strip_protocol(path), replication=replication):
            raise os_error(errno.EISDIR if self.exists(path) else errno.ENOENT, path)

    def allow_snapshots(self, path: str) -> None:
        """Make a directory snapshottable, which requires the superuser."""
        self.api.set("ALLOWSNAPSHOT", self._strip_protocol(path))

    def create_snapshot(self, path: str, name: str | None = None) -> str:
        """Take a snapshot of a snapshottable directory, and return the snapshot's path."""
        return self.api.create_snapshot(self._strip_protocol(path), name)

    def delete_snapshot(self, path: str, name: str) -> None:
        """Delete a snapshot of a directory."""
        self.api.delete_snapshot(self._strip_protocol(path), name)


def _open_mode(mode: str) -> str:
    modes = {"overwrite": "wb", "create": "xb", "append": "ab"}
    if mode not in modes:
        raise ValueError(f"mode={mode!r} is not known: give one of {', '.join(modes)}")
    return modes[mode]
