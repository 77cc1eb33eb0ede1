"""`loggos://HOST:PORT[,…]/path` for fsspec, and so for pandas, pyarrow, DuckDB and Dask; the same class serves Apache HDFS.

Rules: nothing is cached, so every answer is the cluster's present one. "Not there" is never said of what could not be asked.
Making one costs no request; it may be pickled, and used by threads and after a fork.
"""

from __future__ import annotations

import errno
import io
import os
import posixpath
import shutil
import time
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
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
from loggos.base.users import hadoop_user
from loggos.client.files.atomic_write import AtomicUpload, atomic_local_file, body_of, is_temporary
from loggos.client.files.errors import os_error
from loggos.client.files.failover import NodeSelector
from loggos.client.files.limits import CLUSTERS_KEPT, PART_BYTES, PIECE_BYTES, TIMEOUT_S
from loggos.client.files.open_files import Appender, CompressingWriter, Reader, TextWriter, Writer
from loggos.client.files.patterns import Glob, as_pattern, copy_plan, expand_paths, move_plan
from loggos.client.files.webhdfs import FileStatus, WebHdfs
from loggos.client.timeouts import is_number

if TYPE_CHECKING:
    from loggos.client.locking.held import BaseHeld

_shared_nodes = lru_cache(CLUSTERS_KEPT)(NodeSelector)


class BlockLocation(NamedTuple):
    """Which machines hold these bytes of a file."""

    offset: int
    length: int
    hosts: tuple[str, ...]


class _ListedName(str):
    """A name that also supports `name["type"]`. DuckDB calls `ls(url)` and expects fsspec's default, `detail=True`."""

    info: dict[str, Any]

    def __getitem__(self, key: Any) -> Any:
        return self.info[key] if isinstance(key, str) else super().__getitem__(key)

    def __reduce__(self) -> tuple[Any, ...]:
        return str, (str(self),)


def _listed_name(path: str, status: FileStatus) -> str:
    name = _ListedName(path)
    name.info = file_info(path, status)
    return name


class LoggosFileSystem(AbstractFileSystem):  # type: ignore[misc]
    """`cluster`: the cell's ZooKeeper addresses (default: $LOGGOS_CLUSTER, or 127.0.0.1:2181). `webhdfs`: instead, the HTTP
    addresses of any WebHDFS. `user`: default $HADOOP_USER_NAME, or this process's. `timeout`: the seconds that a node may be
    silent, and that others are tried. `lock`: see `fenced`.

    Whatever makes a file also takes `replication`, `blocksize`, `permission` (as 0o640) and `create_parent`.
    """

    protocol = "loggos"
    root_marker = "/"
    cachable = False  # fsspec would keep one for each thread, for ever; what is worth sharing is in Nodes

    def __init__(
        self,
        cluster: str = "",
        *,
        webhdfs: str = "",
        user: str = "",
        timeout: float = TIMEOUT_S,
        lock: tuple[str, int] | None = None,
        **options: Any,
    ) -> None:
        super().__init__(**options)
        if not is_number(timeout) or not 0 < timeout < float("inf"):
            raise ClientError(f"timeout={timeout!r} is no time: give a number of seconds above 0")
        self.cluster = "" if webhdfs else cluster or os.environ.get("LOGGOS_CLUSTER") or "127.0.0.1:2181"
        self.api = WebHdfs(_shared_nodes(self.cluster, webhdfs, timeout), user or hadoop_user(), lock)
        self._settings: dict[str, Any] = {"webhdfs": webhdfs, "user": self.api.user, "timeout": timeout, "lock": lock}

    def __reduce__(self) -> tuple[Any, ...]:
        """With what the environment said here: a worker's may differ."""
        return partial(type(self), **self._settings), (self.cluster,)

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
        if text.startswith("loggos://"):  # by hand: ? and # are letters of a name
            text = text.removeprefix("loggos://").partition("/")[2]
        return posixpath.normpath("/" + text.lstrip("/"))

    @staticmethod
    def _get_kwargs_from_urls(path: str) -> dict[str, str]:
        cluster = path.partition("://")[2].partition("/")[0]
        return {"cluster": cluster} if cluster else {}

    def unstrip_protocol(self, name: str) -> str:
        return f"loggos://{self.cluster.partition('/')[0]}{self._strip_protocol(name)}"

    @property
    def is_loggos(self) -> bool:
        return self.api.nodes.is_loggos

    def fenced(self, lock: str | BaseHeld, token: int | None = None) -> LoggosFileSystem:
        """The same files, where every change raises LockLost unless the lock is held when it takes effect. Only on Loggos.

        `lock`: one that is held, or a lock's path (with its chroot, if any) and `token`.
        """
        if not isinstance(lock, str):
            lock, token = getattr(lock, "full_path", ""), getattr(lock, "token", None)
        if not lock or token is None:
            raise ClientError("fenced() takes what `with cluster.lock(…) as held` gives, or a lock's path and its token")
        return type(self)(self.cluster, **{**self._settings, "lock": (lock, token)})

    # --- looking ---------------------------------------------------------------------------------------------------------------

    def info(self, path: str, **_: Any) -> dict[str, Any]:
        path = self._strip_protocol(path)
        return file_info(path, self.api.status(path))

    def ls(self, path: str, detail: bool = False, **_: Any) -> list[Any]:
        """Without the drafts of files that are being written."""
        entries = {name: status for name, status in self.api.listing(self._strip_protocol(path)) if not is_temporary(name)}
        if detail:
            return [file_info(name, entries[name]) for name in sorted(entries)]
        if str(path).startswith("loggos://"):
            return [_listed_name(name, entries[name]) for name in sorted(entries)]
        return sorted(entries)

    def glob(self, path: str, maxdepth: int | None = None, **options: Any) -> Any:
        """Lists only the folders that can contain a match, and raises if one of those cannot be listed."""
        pattern = self._strip_protocol(path)
        if not has_magic(pattern) or (maxdepth is not None and maxdepth < 1):
            return super().glob(pattern, maxdepth, **options)
        kinds = {"directory"} if str(path).endswith("/") else {"directory", "file"}
        if not options.get("withdirs", True):
            kinds.remove("directory")
        matches = Glob(self, pattern, maxdepth, _error_handler(options.get("on_error"))).matches()
        found = {info["name"]: info for info in matches if info["type"] in kinds}
        return dict(sorted(found.items())) if options.get("detail") else sorted(found)

    def expand_path(
        self, path: Any, recursive: bool = False, maxdepth: int | None = None, assume_literal: bool = False, **_: Any
    ) -> list[str]:
        """A name that exists selects itself, even if it could be a pattern."""
        return expand_paths(self, path, recursive, maxdepth, assume_literal)

    def _kind(self, path: str) -> str | None:
        return (self.api.look(self._strip_protocol(path)) or {}).get("type")

    def exists(self, path: str, **_: Any) -> bool:
        return self._kind(path) is not None

    def isdir(self, path: str) -> bool:
        return self._kind(path) == "DIRECTORY"

    def isfile(self, path: str) -> bool:
        return self._kind(path) == "FILE"

    def modified(self, path: str) -> datetime:
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)

    def ukey(self, path: str) -> str:
        """Changes when the content does."""
        return "{ino}-{size}-{mtime}".format_map(self.info(path))

    def block_locations(self, path: str) -> list[BlockLocation]:
        blocks = self.api.get("GETFILEBLOCKLOCATIONS", self._strip_protocol(path))["BlockLocation"]
        return [BlockLocation(block["offset"], block["length"], tuple(block["hosts"])) for block in blocks]

    # --- names -----------------------------------------------------------------------------------------------------------------

    def mkdir(self, path: str, create_parents: bool = True, **_: Any) -> None:
        if not create_parents:
            self.api.status(self._parent(path))
        self.makedirs(path)

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        if not exist_ok and self.exists(path):
            raise os_error(errno.EEXIST, path)
        self.api.set("MKDIRS", self._strip_protocol(path))

    def rmdir(self, path: str) -> None:
        if self.isfile(path):
            raise os_error(errno.ENOTDIR, path)
        self.rm_file(path)

    def rm_file(self, path: str) -> None:
        self.api.delete(self._strip_protocol(path))

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        """For good, not into the trash. A whole tree goes in one step."""
        if maxdepth is not None:
            super().rm(path, recursive, maxdepth)
            return
        for one in reversed(self._select(path)):
            self.api.delete(one, recursive)

    def _select(self, paths: Any) -> list[str]:
        """Unlike `expand_path`, accepts an empty list, and raises for each pattern without a match."""
        found: set[str] = set()
        for given in [paths] if isinstance(paths, str | os.PathLike) else paths:
            path = self._strip_protocol(given)
            found.update([path] if as_pattern(self, path) is None else self.expand_path(given))
        return sorted(found)

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **_: Any) -> None:
        """As the command `mv`: into a folder or over a file, each in one step, and no byte is copied."""
        if maxdepth is not None:
            raise ClientError("mv() moves a folder as a whole and takes no maxdepth: name what is to move by a glob")
        for old, new in move_plan(self, path1, path2):
            self.makedirs(self._parent(new), exist_ok=True)
            self.api.rename(old, new, overwrite=True)

    def copy(
        self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, on_error: Any = None, **options: Any
    ) -> None:
        sources, targets = copy_plan(self, path1, self, path2, recursive, maxdepth)
        super().copy(sources, targets, recursive, maxdepth, on_error, **options)

    def get(
        self,
        rpath: Any,
        lpath: Any,
        recursive: bool = False,
        callback: Any = DEFAULT_CALLBACK,
        maxdepth: Any = None,
        **options: Any,
    ) -> None:
        sources, targets = copy_plan(self, rpath, LocalFileSystem(), lpath, recursive, maxdepth)
        super().get(sources, targets, callback=callback, **options)

    def put(
        self,
        lpath: Any,
        rpath: Any,
        recursive: bool = False,
        callback: Any = DEFAULT_CALLBACK,
        maxdepth: Any = None,
        **options: Any,
    ) -> None:
        """A name that the cluster refuses does not stop the other files. Its error is raised at the end."""
        sources, targets = copy_plan(LocalFileSystem(), lpath, self, rpath, recursive, maxdepth)
        rejected = []
        callback.set_size(len(targets))
        for source, target in callback.wrap(zip(sources, targets, strict=True)):
            try:
                with callback.branched(source, target) as child:
                    self.put_file(source, target, callback=child, **options)
            except OSError as error:
                if error.errno not in (errno.EINVAL, errno.EILSEQ, errno.ENAMETOOLONG):
                    raise
                rejected.append(error)
        for other in rejected[1:]:
            rejected[0].add_note(f"Also not copied: {other}")
        if rejected:
            raise rejected[0]

    def rename_atomically(self, old: str, new: str, overwrite: bool = False) -> None:
        """To exactly this name, never into a folder. FileNotFoundError (also for the new parent), FileExistsError."""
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
        """Modes: r; w and x, which appear whole when they are closed; a, where each `flush` makes the bytes visible."""
        if "b" not in mode and "r" not in mode:
            text = {key: options.pop(key) for key in ("encoding", "errors", "newline") if key in options}
            binary = self.open(path, mode.replace("t", "") + "b", block_size, cache_options, compression, **options)
            wrapper = TextWriter(binary, **text)
            binary.wrapper = weakref.ref(wrapper)
            return wrapper
        if "r" not in mode and (codec := get_compression(stringify_path(path), compression)):
            file = super().open(path, mode, block_size, **options)
            return CompressingWriter(compr[codec](file, mode="w"), file)
        return super().open(path, mode, block_size, cache_options, compression, **options)

    def _open(self, path: str, mode: str = "rb", autocommit: bool = True, **options: Any) -> Reader | Writer | Appender:
        path = self._strip_protocol(path)
        if mode == "rb":
            version = self.api.version(path)
            return Reader(self, path, version, file_info(path, version), **options)
        if mode in ("wb", "xb"):
            part_bytes = max(options.get("blocksize") or PART_BYTES, 1)
            return Writer(path, self._draft(path, mode == "wb", options), part_bytes, autocommit)
        if mode != "ab" or not autocommit:
            raise io.UnsupportedOperation(f"{path} cannot be opened as {mode!r}: use r, w, x, or outside of a transaction a")
        with suppress(FileExistsError):
            self.pipe_file(path, b"", "create", **options)
        if (status := self.api.status(path))["type"] == "DIRECTORY":
            raise os_error(errno.EISDIR, path)
        return Appender(path, self.api, status["length"])

    def _draft(self, path: str, overwrite: bool, options: dict[str, Any]) -> AtomicUpload:
        if not overwrite and self.exists(path):  # to fail early; the rename decides
            raise os_error(errno.EEXIST, path)
        creation = {
            "replication": options.get("replication"),
            "blocksize": options.get("blocksize"),
            "permission": None if options.get("permission") is None else f"{options['permission']:o}",
            "createparent": options.get("create_parent"),
        }
        return AtomicUpload(self.api, path, overwrite, creation)

    def stream(self, path: str, start: int | None = None, end: int | None = None) -> Iterator[bytes]:
        """`content[start:end]` in pieces, by one request: the quickest way through a large file."""
        path = self._strip_protocol(path)
        version = self.api.version(path)
        if version["type"] == "DIRECTORY":
            raise os_error(errno.EISDIR, path)
        return self.api.read(path, version, *slice(start, end).indices(version["length"])[:2])

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **_: Any) -> bytes:
        if min(start or 0, end or 0) >= 0:
            return self.api.content(self._strip_protocol(path), start or 0, end)
        return b"".join(self.stream(path, start, end))

    def pipe_file(self, path: str, value: bytes, mode: str = "overwrite", **options: Any) -> None:
        with self.open(path, _open_mode(mode), **options) as file:
            file.write(value)

    def put_file(self, lpath: str, rpath: str, callback: Any = DEFAULT_CALLBACK, mode: str = "overwrite", **options: Any) -> None:
        if os.path.isdir(lpath):
            self.makedirs(rpath, exist_ok=True)
            return
        with open(lpath, "rb") as source:
            callback.set_size(size := os.fstat(source.fileno()).st_size)
            if size > PIECE_BYTES and _open_mode(mode) != "ab" and not self._intrans:  # it can be read again: no copy is kept
                draft = self._draft(self._strip_protocol(rpath), mode == "overwrite", options)
                draft.add(body_of(source, size, callback.absolute_update))
                draft.publish()
                return
            if size > PIECE_BYTES and mode == "append":  # one request, so that all of it is appended or nothing
                with self.open(rpath, "ab", **options) as file:
                    self.api.once("APPEND", file.path, body_of(source, size, callback.absolute_update))
                return
            with self.open(rpath, _open_mode(mode), **options) as file:
                shutil.copyfileobj(source, file, PIECE_BYTES)
            callback.absolute_update(size)

    def walk(self, path: str, maxdepth: int | None = None, topdown: bool = True, on_error: Any = None, **options: Any) -> Any:
        """`find` and `du` go through here. fsspec takes a folder that cannot be listed for an empty one, so that a table would
        be read in part, and applies `on_error` to the top folder only."""
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        for top, directories, files in super().walk(path, 1, True, _error_handler(on_error), **options):
            if topdown:
                yield top, directories, files
            for name in directories if maxdepth != 1 else ():
                yield from self.walk(posixpath.join(top, name), maxdepth and maxdepth - 1, topdown, on_error, **options)
            if not topdown:
                yield top, directories, files

    def get_file(self, rpath: str, lpath: Any = None, callback: Any = DEFAULT_CALLBACK, outfile: Any = None, **_: Any) -> None:
        """A local file, too, appears whole or not at all."""
        if outfile is not None or isfilelike(lpath):
            callback.set_size(self.size(rpath))
            for piece in self.stream(rpath):
                (lpath if outfile is None else outfile).write(piece)
                callback.relative_update(len(piece))
        elif self.isdir(rpath):
            os.makedirs(lpath, exist_ok=True)
        else:
            with atomic_local_file(lpath) as file:
                self.get_file(rpath, file, callback)

    def cp_file(self, path1: str, path2: str, callback: Any = DEFAULT_CALLBACK, **options: Any) -> None:
        if self.isdir(path1):
            self.makedirs(path2, exist_ok=True)
            return
        with self.open(path2, "wb", **options) as file:
            for piece in self.stream(path1):
                callback.relative_update(file.write(piece))

    def touch(self, path: str, truncate: bool = True, **options: Any) -> None:
        try:
            self.pipe_file(path, b"", "overwrite" if truncate else "create", **options)
        except FileExistsError:
            self.api.set("SETTIMES", self._strip_protocol(path), modificationtime=int(time.time() * 1000))

    def truncate(self, path: str, length: int) -> bool:
        """False: HDFS needs some seconds more for the last block."""
        return bool(self.api.once("TRUNCATE", self._strip_protocol(path), newlength=length))

    def concat(self, path: str, sources: Sequence[str]) -> None:
        """Move the bytes of other files of its folder to its end, in one step. They are gone afterwards."""
        self.api.concat(self._strip_protocol(path), self._strip_protocol(list(sources)))

    # --- attributes and snapshots ----------------------------------------------------------------------------------------------

    def chmod(self, path: str, mode: int) -> None:
        self.api.set("SETPERMISSION", self._strip_protocol(path), permission=f"{mode:o}")

    def chown(self, path: str, owner: str | None = None, group: str | None = None) -> None:
        self.api.set("SETOWNER", self._strip_protocol(path), owner=owner, group=group)

    def set_replication(self, path: str, replication: int) -> None:
        if not self.api.set("SETREPLICATION", self._strip_protocol(path), replication=replication):
            raise os_error(errno.EISDIR if self.exists(path) else errno.ENOENT, path)

    def allow_snapshots(self, path: str) -> None:
        self.api.set("ALLOWSNAPSHOT", self._strip_protocol(path))

    def create_snapshot(self, path: str, name: str | None = None) -> str:
        """Gives the path under which the folder stays as it is."""
        return self.api.create_snapshot(self._strip_protocol(path), name)

    def delete_snapshot(self, path: str, name: str) -> None:
        self.api.delete_snapshot(self._strip_protocol(path), name)


def file_info(path: str, status: FileStatus) -> dict[str, Any]:
    """As fsspec wants it. Without the time of access: caches take any difference here for a change."""
    return {
        "name": path,
        "size": status["length"],
        "type": status["type"].lower(),
        "mtime": status["modificationTime"] / 1000,
        "ino": status["fileId"],
        "blocksize": status["blockSize"],
        **{name: status[name] for name in ("owner", "group", "permission", "replication")},
    }


def _error_handler(on_error: Any) -> Callable[[OSError], object]:
    """Turns fsspec's `on_error` into a function. By default, only a folder that no longer exists is left out."""

    def handle(error: OSError) -> None:
        is_gone = isinstance(error, FileNotFoundError | NotADirectoryError)
        if on_error == "raise" or (on_error is None and not is_gone):
            raise error

    return on_error if callable(on_error) else handle


def _open_mode(mode: str) -> str:
    modes = {"overwrite": "wb", "create": "xb", "append": "ab"}
    if mode not in modes:
        raise ValueError(f"mode={mode!r} is not known: give one of {', '.join(modes)}")
    return modes[mode]
