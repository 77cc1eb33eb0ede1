"""The rules that change what a file holds. None touches a byte: each gives the file other extents, in one entry."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from loggos.files.blocks import extents
from loggos.files.blocks.rules import Blocks
from loggos.files.commands import Begin, Caller, Close, Concat, Creation, Moment, Relocate, Rules, SetReplication, Truncate, Write
from loggos.files.errors import Kind, Refusal, absent
from loggos.files.ids import Ids
from loggos.files.limits import CHILDREN_MAX, EXTENTS_MAX, NAME_BYTES_MAX
from loggos.files.namespace import acls, checks, paths
from loggos.files.namespace.leases import Lease, Leases
from loggos.files.namespace.names import Names
from loggos.files.namespace.records import File, Folder, prefix, usage
from loggos.files.namespace.tree import Trail, Tree

_NO_NAMES: Final = {prefix(name) for name in ("", paths.SNAPSHOTS, paths.RESERVED)}


def kin(change: object) -> object:
    """Equal for uploads that differ only in name and bytes; None for what has to be looked at alone."""
    if type(change) is not Write or change.creation is None or change.by.token:
        return None
    return change.path.rpartition("/")[0], change.by, change.creation


def _space(trail: Trail, creation: Creation | None, size: int) -> int:
    """The quota that an upload needs: as in HDFS, room for its last block to fill up."""
    shape = creation or checks.file(trail.node, trail.path)
    length = size + (shape.length if isinstance(shape, File) else 0)
    return (length + -length % shape.block_size) * shape.replication - usage(trail.node).space if size else 0


def _refuse_long(count: int, path: str) -> None:
    if count > EXTENTS_MAX:
        advice = "copy it to another file, with a larger blocksize if its blocks are full"
        raise Refusal(Kind.IO, f"File {path} has reached the limit of {EXTENTS_MAX} blocks and appended parts: {advice}")


class Contents:
    def __init__(self, ids: Ids, blocks: Blocks, tree: Tree, leases: Leases, names: Names) -> None:
        self._ids, self._blocks, self._tree, self._leases, self._names = ids, blocks, tree, leases, names
        self.rules: Rules = {
            Write: self.write, Begin: self.begin, Close: self.close, Truncate: self.truncate, Concat: self.concat,
            SetReplication: self.set_replication, Relocate: self.relocate,
        }  # fmt: skip

    # --- uploads ---------------------------------------------------------------------------------------------------------------

    def write(self, change: Write, moment: Moment) -> int:
        size = self._blocks.committed(change.extents)
        trail = self.admit(change.by, change.path, change.creation, size)
        if change.creation is None:
            self._append(trail, change.extents, size, moment.now_ms)
        else:
            self._create(change.by, trail, change.creation, change.extents, size, moment.now_ms)
        return 0

    def write_together(self, changes: Sequence[Write], moment: Moment) -> bool:
        """Of one `kin`: the state that `write` of each gives, for one walk, one check and one count. False, and nothing is done,
        unless all plainly make files that are not there."""
        by, how, now_ms = changes[0].by, changes[0].creation, moment.now_ms
        try:
            sizes = [self._blocks.committed(change.extents) for change in changes]
            trail = self.admit(by, changes[0].path, how, 0)
        except Refusal:
            return False
        begins = [prefix(change.path.rpartition("/")[2]) for change in changes]
        if how is None or not self._takes_all(trail, begins):
            return False
        parent = trail.folders[-1]
        mode, acl = acls.inherited(parent, how.mode, how.unmasked, is_folder=False)
        shape = by.user, parent.group, mode, now_ms, now_ms, how.replication, how.block_size
        files = (File(self._ids.next(), *shape, size, each.extents, acl) for each, size in zip(changes, sizes, strict=True))
        self._tree.put_beside(trail, zip(begins, files, strict=True), now_ms)
        self._blocks.use(b"".join([change.extents for change in changes]), how.replication, 1)
        return True

    def _takes_all(self, trail: Trail, begins: list[bytes]) -> bool:
        parent = trail.folders[-1]
        if trail.parents_missing or trail.is_shared or parent.children + len(begins) > CHILDREN_MAX:
            return False
        if len({*begins} - _NO_NAMES) < len(begins) or max(map(len, begins)) > NAME_BYTES_MAX:
            return False
        has_quota = any(each.name_quota is not None or each.space_quota is not None for each in trail.folders)
        return not has_quota and not any(self._tree.has(parent, begin) for begin in begins)

    def begin(self, change: Begin, moment: Moment) -> int:
        trail = self.admit(change.by, change.path, change.creation, change.size)
        file = trail.node
        if file is None:
            assert change.creation is not None
            file = self._create(change.by, trail, change.creation, b"", 0, moment.now_ms)
        return self._leases.grant(moment.node, file.id, change.path, trail.node is None, change.by.token)

    def close(self, change: Close, moment: Moment) -> int:
        lease = self.lease(change.lease, change.path)
        size = self._blocks.committed(change.extents)
        trail = self.room(lease, change.creation, size, extents.count(change.extents))
        if change.creation is None or lease.made_file:
            self._append(trail, change.extents, size, moment.now_ms)
        else:
            self._create(change.by, trail, change.creation, change.extents, size, moment.now_ms)
        self._leases.end(lease)
        return 0

    def lease(self, number: int, path: str) -> Lease:
        if number not in self._leases.all and self._tree.walk(paths.split(path)).node is None:
            raise absent(f"{path} (it was deleted while it was being written)")
        return self._leases.held(number)

    def room(self, lease: Lease, creation: Creation | None, size: int, count: int) -> Trail:
        """The way to its file, if that can take so many bytes in so many extents."""
        trail = self._tree.walk(paths.split(lease.path))
        assert isinstance(trail.node, File) and trail.node.id == lease.file, lease
        _refuse_long(count + (0 if creation else extents.count(trail.node.extents)), lease.path)
        checks.quotas(trail, 0, _space(trail, None if lease.made_file else creation, size))
        return trail

    def admit(self, by: Caller, path: str, creation: Creation | None, size: int) -> Trail:
        """The way to where such an upload may go."""
        trail = checks.reach(self._tree, by, path)
        if isinstance(trail.node, Folder):
            appending = f"Cannot append to directory {path}; already exists as a directory."
            raise Refusal(Kind.EXISTS, f"{path} already exists as a directory" if creation else appending)
        if trail.node is None and creation is not None:
            if trail.parents_missing and not creation.parents and not trail.is_blocked:
                raise Refusal(Kind.NOT_FOUND, f"Parent directory doesn't exist: {paths.parent(path)}")
            self._names.check_new(by, trail, (size + -size % creation.block_size) * creation.replication)
            return trail
        file = checks.file(trail.node, path)
        if creation is not None:
            checks.entry_change(by, trail)
        self._leases.refuse_held(file, path, "CREATE_FILE" if creation else "APPEND_FILE")
        if creation is not None and not creation.overwrite:
            raise Refusal(Kind.EXISTS, f"{path} for client {by.address} already exists")
        checks.access(by, file, path, checks.WRITE)
        checks.quotas(trail, 0, _space(trail, creation, size))
        return trail

    def _create(self, by: Caller, trail: Trail, how: Creation, content: bytes, size: int, now_ms: int) -> File:
        trail = self._names.make_parents(by, trail, trail.folders[-1].mode, None, now_ms)
        parent = trail.folders[-1]
        mode, acl = acls.inherited(parent, how.mode, how.unmasked, is_folder=False)
        number = self._ids.next()
        file = File(number, by.user, parent.group, mode, now_ms, now_ms, how.replication, how.block_size, size, content, acl)
        self._replace(trail, file, now_ms)
        return file

    def _append(self, trail: Trail, content: bytes, size: int, now_ms: int) -> None:
        file = checks.file(trail.node, trail.path)
        whole = file.extents + content
        _refuse_long(extents.count(whole), trail.path)
        self._tree.amend(trail, extents=whole, length=file.length + size, modified_ms=now_ms)
        self._blocks.use(content, file.replication, 1)

    def _replace(self, trail: Trail, file: File, now_ms: int | None = None) -> None:
        self._tree.put(trail, file, now_ms)
        self._tree.share(file)
        if trail.node is not None:
            self._tree.release(trail.node)

    # --- the rest --------------------------------------------------------------------------------------------------------------

    def _writable(self, by: Caller, path: str, action: str) -> tuple[Trail, File]:
        trail = checks.reach(self._tree, by, path)
        file = checks.file(trail.node, path)
        checks.access(by, file, path, checks.WRITE)
        self._leases.refuse_held(file, path, action)
        return trail, file

    def truncate(self, change: Truncate, moment: Moment) -> int:
        trail, file = self._writable(change.by, change.path, "TRUNCATE_FILE")
        if change.length > file.length:
            sizes = f"Current size: {file.length}, truncate size: {change.length}."
            raise Refusal(Kind.ILLEGAL, f"Cannot truncate to a larger file size. {sizes}")
        if change.length < file.length:
            head = extents.between(file.extents, 0, change.length)
            self._replace(trail, replace(file, extents=head, length=change.length, modified_ms=moment.now_ms, cuts=file.cuts + 1))
        return 1

    def concat(self, change: Concat, moment: Moment) -> int:
        trail, file = self._writable(change.by, change.path, "CONCAT")
        sources = [self._source(change, path) for path in change.sources]
        if len(set(change.sources)) < len(sources):
            raise Refusal(Kind.ILLEGAL, "concat: at least two of the source files are the same")
        size = sum([source.length for source in sources])
        checks.quotas(trail, 0, size * file.replication - sum([usage(source).space for source in sources]))
        self._append(trail, b"".join([source.extents for source in sources]), size, moment.now_ms)
        for path in change.sources:
            self._names.remove(self._tree.walk(paths.split(path)), moment.now_ms)
        return 0

    def _source(self, change: Concat, path: str) -> File:
        trail = checks.reach(self._tree, change.by, path)
        file = checks.file(trail.node, path)
        checks.access(change.by, file, path, checks.READ)
        checks.entry_change(change.by, trail)
        if paths.parent(path) != paths.parent(change.path):
            raise Refusal(Kind.ILLEGAL, f"Source file {path} is not in the same directory with the target {change.path}")
        if path == change.path:
            raise Refusal(Kind.ILLEGAL, f"concat: the src file {path} is the same with the target file {path}")
        if not file.length or self._leases.on(file) is not None:
            raise Refusal(Kind.ILLEGAL, f"concat: source file {path} is invalid or empty or underConstruction")
        return file

    def set_replication(self, change: SetReplication, moment: Moment) -> int:
        trail = checks.reach(self._tree, change.by, change.path)
        if not isinstance(file := trail.node, File):
            return 0
        checks.access(change.by, file, change.path, checks.WRITE)
        checks.quotas(trail, 0, file.length * (change.replication - file.replication))
        self._replace(trail, replace(file, replication=change.replication))
        return 1

    def relocate(self, change: Relocate, moment: Moment) -> int:
        """Gives 0 where the file has changed or left that leaf. Equal extents are equal bytes, whichever file has them."""
        size = self._blocks.committed(change.new)
        assert size == extents.length(change.old), change
        leaf, begin, start = self._tree.leaves.get(change.leaf), prefix(change.name), change.first * extents.SIZE
        file = None if leaf is None else self._tree.within(leaf, begin)
        if leaf is None or not isinstance(file, File) or not file.extents.startswith(change.old, start):
            return 0
        content = file.extents[:start] + change.new + file.extents[start + len(change.old) :]
        self._tree.exchange(leaf, begin, replace(file, extents=content))
        self._blocks.use(change.new, file.replication, 1)
        self._blocks.use(change.old, file.replication, -1)
        return 1
