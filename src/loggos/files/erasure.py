"""Erases the bytes of deleted files from the blocks of all nodes.

Nothing records where a deleted file was. Appends, repacking and failed writes also leave copies of its bytes in blocks that it
did not refer to. So each node reads the parts of its blocks that no file uses. Padding is zero, and any other byte is left over
from some file. The files of such a block are moved to other blocks, and the block is deleted like any other that is not used.
"""

from __future__ import annotations

import asyncio
import re
from array import array
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from loggos.base.polling import poll_until
from loggos.files.blocks import extents
from loggos.files.blocks.table_rows import Block
from loggos.files.commands import Delete, ReleaseFeed
from loggos.files.context import paced
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import RECONCILE_INTERVAL_MS
from loggos.files.maintenance.compaction import evacuate
from loggos.files.namespace import object_names, paths, traversal
from loggos.files.namespace.inodes import Directory, File, Inode, value_of
from loggos.files.objects.erasure import ErasedFiles, abort_uploads, parts
from loggos.files.service import FileService
from loggos.files.store import block_format
from loggos.files.store.block_store import DIRECTORY

WAIT_S: Final = 30.0  # for background work that takes a few seconds
SHIPPING_S: Final = 90.0  # for the changes of files to reach the stores of the backups, which takes up to a minute
BLOCKS_MAX: Final = 100_000  # that one node reports in one erasure
PATHS_MAX: Final = 1_000  # copies in the trash that one erasure deletes
SNAPSHOTS_NAMED_MAX: Final = 50
REPACK_PASSES: Final = 3  # a file that is changed while it is moved stays where it is

_Pattern = Sequence[str | re.Pattern[str]]  # matches a path, with one item for each of its components
_TRASH: Final[_Pattern] = ("user", re.compile(".+"), ".Trash", re.compile(".+"))  # up to Current, or a checkpoint


class Deletion(NamedTuple):
    """The result of deleting a file from the trash in order to erase it.

    `deleted` are the removed paths, and `in_snapshots` are the paths at which snapshots still keep the file. `maybe_in_snapshots`
    are paths of the other deleted files that snapshots keep. Any of them may be this file before it was renamed. `copies` names
    the files and uploads to which S3 has copied its bytes.
    """

    deleted: list[str]
    problems: list[str]
    in_snapshots: list[str]
    maybe_in_snapshots: list[str]
    copies: list[str]


def _matches(pattern: _Pattern, names: Sequence[str]) -> bool:
    """Return whether the path components `names` match those of `pattern`, up to the length of the shorter of the two."""
    pairs = zip(pattern, names, strict=False)
    return all(name == item if isinstance(item, str) else item.fullmatch(name) for item, name in pairs)


def _is_in_trash(names: Sequence[str]) -> bool:
    return len(names) > len(_TRASH) and _matches(_TRASH, names)


def _trash_pattern(names: Sequence[str]) -> _Pattern:
    """Return one name or regular expression per path component, to match the trash's copies of the path made of `names`.

    Each name may be followed by a timestamp in milliseconds, which Hadoop appends if the name is already taken in the trash.
    It may also be the name of a displaced S3 object.
    """
    suffixes = f"(?:{re.escape(object_names.OBJECT)})?(?:[0-9]{{13}})?"
    return names if _is_in_trash(names) else (*_TRASH, *[re.compile(re.escape(name) + suffixes) for name in names])


def _gaps(used: Sequence[int], length: int) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each range below `length` that `used` does not cover. Its items are `offset << 32 | size`."""
    position = 0
    for item in sorted(used):
        offset, size = divmod(item, 1 << 32)
        if offset > position:
            yield position, offset
        position = max(position, offset + size)
    if position < length:
        yield position, length


class FileEraser:
    """Carries out, on one data node, the steps that wipe a deleted file's bytes from the trash and the disks.

    Each step is safe to repeat, and reports as messages whatever kept it from finishing. `is_garbage(block)` tells whether this
    node's replica of a block is going to be deleted.
    """

    def __init__(self, files: FileService, is_garbage: Callable[[int], bool]) -> None:
        self._files = files
        self._machine = files.machine
        self._is_garbage = is_garbage

    # --- the namespace ----------------------------------------------------------------------------------------------------------

    async def find_in_trash(self, path: str) -> dict[str, Inode]:
        """Return the copies of a path in all trash directories, or the path itself if it is in one.

        Raises FilesError if the path is invalid, or exists outside the trash.
        """
        await self._files.wait_until_joined()
        names = paths.split(paths.validate(path))
        if paths.SNAPSHOTS in names:
            raise FilesError(ErrorKind.ARGUMENT, f"{path} is in a snapshot: delete the snapshot, and name the file's own path")
        tree = self._machine.tree
        if not _is_in_trash(names) and tree.resolve(names).node is not None:
            raise FilesError(ErrorKind.ARGUMENT, f"{path} exists: delete it first with `loggos fs rm`")
        found: dict[str, Inode] = {}
        async for copy, node in self._find("/", tree.root, _trash_pattern(names)):
            found[copy] = node
            if len(found) > PATHS_MAX:
                raise FilesError(ErrorKind.ARGUMENT, f"the trash has over {PATHS_MAX} copies of {path}: delete some first")
        return found

    async def _find(self, path: str, node: Inode, pattern: _Pattern) -> AsyncIterator[tuple[str, Inode]]:
        """Yield the path and inode of everything below `node`, which is at `path`, whose relative path matches the pattern."""
        tree = self._machine.tree
        if not pattern:
            yield path, node
        elif isinstance(node, Directory) and node.key in tree.directories:
            item = pattern[0]
            if isinstance(item, str):
                names = [item] if pattern[1:] else [item, item + object_names.OBJECT]  # It may have been a displaced S3 object.
                children = [(name, tree.resolve([name], node.key).node) for name in names]
            else:
                children = [each async for each in paced(traversal.children(tree, node)) if item.fullmatch(each[0])]
            for name, child in children:
                if child is not None:
                    async for found in self._find(paths.child(path, name), child, pattern[1:]):
                        yield found

    async def delete_from_trash(self, path: str) -> Deletion:
        """Delete the copies of `path` from all trash directories, abort its uploads, and report what still keeps the file.

        If it raises FilesError, nothing was changed.
        """
        files = self._files
        tree = self._machine.tree
        copies = await self.find_in_trash(path)
        erased = ErasedFiles(paths.validate(path))
        for copy, top in copies.items():
            async for _, node in paced(traversal.descendants(tree, copy, top)):
                if isinstance(node, File):
                    erased.add(node)
        deleted = []
        problems = await abort_uploads(files, erased.path)
        for copy in copies:
            try:
                if await files.sender.submit(Delete(files.superuser, copy, recursive=True)):
                    deleted.append(copy)
            except FilesError as error:
                problems.append(f"{copy} cannot be deleted: {error.reason}")
        names = paths.split(erased.path)
        if not problems and [each async for each in self._find("/", tree.root, _trash_pattern(names))]:
            problems.append("the trash changed during the erasure, and still has a copy")
        await self._release_removals()
        pending = [directory.key for directory in tree.deleted]
        if not await poll_until(lambda: not pending or not len(tree.deleted), WAIT_S):
            problems.append("the files of deleted directories are still being freed")
        in_snapshots = await self._find_in_snapshots(names, erased.ids)
        kept = paced(await self._deleted_in_snapshots())
        others = [each async for each in kept if not any(paths.is_within(each, named) for named in in_snapshots)]
        return Deletion(deleted, problems, in_snapshots, others, await self._find_copies(erased))

    async def _release_removals(self) -> None:
        """Have the change feed release the removed files that it keeps for a restore, and wait until it has."""
        feed = self._machine.feed
        last = feed.last
        if feed.removals:
            with suppress(FilesError):  # A later step finds that the blocks remain.
                await self._files.sender.submit(ReleaseFeed(closes_slots=False))
            await poll_until(lambda: not feed.keeps_removal(last), WAIT_S)

    async def _release_feed(self) -> None:
        """Wait until the change feed has released the blocks that it keeps. It gives up changes that are not shipped in time."""
        feed = self._machine.feed
        last = feed.last
        await self._release_removals()
        if not await poll_until(lambda: not feed.keeps_entry(last), SHIPPING_S):
            with suppress(FilesError):
                await self._files.sender.submit(ReleaseFeed(closes_slots=True))
            await poll_until(lambda: not feed.keeps_entry(last), WAIT_S)

    async def _find_copies(self, erased: ErasedFiles) -> list[str]:
        """Name the files and uploads that are copies of the erased files. Paths are searched only if there are any."""
        tree = self._machine.tree
        left = {file.id async for file in self._all_files() if erased.is_copy(file)}
        if not left:
            return []
        found = {part.id: upload async for upload, part in parts(self._machine) if part.id in left}
        for root, top in [("/", tree.root), *[(root, top) async for _, root, top in self._snapshots()]]:
            left -= found.keys()
            async for path, node in paced(traversal.descendants(tree, root, top) if left else ()):
                if node.id in left and isinstance(node, File) and erased.is_copy(node):
                    found[node.id] = path
        return list(dict.fromkeys(found.values())) or ["a file that was moved or deleted during the erasure"]

    async def _find_in_snapshots(self, names: Sequence[str], ids: Collection[int]) -> list[str]:
        """Return the paths at which snapshots still keep a file that is being erased.

        A file matches if its path has the components `names`, if it is a copy of that path in the trash, or if its id is in
        `ids`.
        """
        tree = self._machine.tree
        is_any_id_left = bool(ids) and any([file.id in ids async for file in self._all_files()])
        found: dict[str, None] = {}
        async for above, root, top in self._snapshots():
            count = len(found)
            for pattern in (names, _trash_pattern(names)):
                if _matches(pattern, above):
                    found |= {path: None async for path, _ in self._find(root, top, pattern[len(above) :])}
            if is_any_id_left and len(found) == count:
                found |= {path: None async for path, node in paced(traversal.descendants(tree, root, top)) if node.id in ids}
            if len(found) >= SNAPSHOTS_NAMED_MAX:
                break
        return list(found)[:SNAPSHOTS_NAMED_MAX]

    async def _snapshots(self) -> AsyncIterator[tuple[Sequence[str], str, Directory]]:
        """Yield, for each snapshot, the path components of its directory, its own path, and its top inode."""
        snapshots = self._machine.snapshots
        async for snapshot in paced(snapshots.all.walk()):
            directory = snapshots.snapshottable.get(snapshot.folder)
            top = self._machine.tree.directories.get(snapshot.key)
            if directory is not None and top is not None:
                above = paths.split(directory.path)
                yield above, paths.join([*above, paths.SNAPSHOTS, snapshot.name]), top

    async def _deleted_in_snapshots(self) -> list[str]:
        """Return one path for each file that has bytes in a snapshot, and has been deleted or overwritten since."""
        tree = self._machine.tree
        if not len(self._machine.snapshots.all):
            return []
        # Snapshots share unchanged directories with the live tree and with each other, so each version is read at most once.
        live = traversal.descendants(tree, "/", tree.root, directories_only=True)
        seen = {node.key async for _, node in paced(live) if isinstance(node, Directory)}
        waiting = [(root, top) async for _, root, top in self._snapshots()]
        found: dict[int, str] = {}
        while waiting:
            path, directory = waiting.pop()
            if directory.key in seen:
                continue
            seen.add(directory.key)
            async for name, node in paced(traversal.children(tree, directory)):
                if isinstance(node, Directory):
                    waiting.append((paths.child(path, name), node))
                elif node.length:
                    found.setdefault(node.id, paths.child(path, name))
            await asyncio.sleep(0)
        async for _, node in paced(traversal.descendants(tree, "/", tree.root) if found else ()):
            found.pop(node.id, None)
        return list(found.values())

    async def _all_files(self) -> AsyncIterator[File]:
        """Yield the inode of every file, including those in snapshots, as of the start of the iteration."""
        async for leaf in paced(self._machine.tree.leaves.walk(), every=2):
            for entry in leaf.entries:
                file = value_of(entry)
                if isinstance(file, File):
                    yield file

    # --- blocks -----------------------------------------------------------------------------------------------------------------

    async def close_packs(self) -> list[str]:
        """Close this node's open blocks that small files share, so that the bytes of deleted files in them can be erased.

        It first waits for running compactions, which may be copying a deleted file. Returns an empty list, or an error message if
        the blocks were not closed within WAIT_S.
        """
        files = self._files
        async with files.repacking:
            merging = set(files.merging_appends)
        has_merged = await poll_until(lambda: not merging & files.merging_appends, WAIT_S)
        for packer in files.packers.values():
            packer.retire()
        leases = self._machine.leases.all
        own = [each.id for each in leases if each.node == files.node and not each.file and each.id not in files.object_leases]
        if has_merged and await poll_until(lambda: not any(lease in leases for lease in own), WAIT_S):
            return []
        return ["it is still writing blocks that may hold deleted bytes"]

    async def find_blocks(self) -> tuple[list[int], list[str]]:
        """Return the ids of this node's blocks that may hold bytes of deleted files, and an error message if the list is cut off.

        Blocks that are still being written are skipped. A block that moves to another node before it was checked is included.
        """
        node = self._files.node
        blocks = [each for each in self._machine.blocks.all if not each.lease and node in (*each.holders, *each.damaged)]
        used = {block.id: array("Q") for block in blocks}
        async for file in self._all_files():
            for block_id, offset, size in extents.unpack(file.extents):
                if block_id in used:
                    used[block_id].append(offset << 32 | size)
        found = []
        async for block in paced(blocks):
            is_held = block.id in self._files.block_store.held
            if await self._has_leftovers(block, used.pop(block.id)) if is_held else self._has_moved_away(block.id):
                found.append(block.id)
                if len(found) == BLOCKS_MAX:
                    return found, [f"it has more blocks with deleted bytes than the {BLOCKS_MAX} that one erasure repacks"]
        return found, []

    def _has_moved_away(self, block_id: int) -> bool:
        """Return whether a block is stored on other nodes but not on this one, which had it when the erasure began.

        Such a block may not have been checked for bytes of deleted files on any node.
        """
        block = self._machine.blocks.all.get(block_id)
        return block is not None and bool(block.holders) and self._files.node not in (*block.holders, *block.damaged)

    async def _has_leftovers(self, block: Block, used: Sequence[int]) -> bool:
        """Return whether this node's replica of `block` may still hold bytes of deleted files.

        That is so if it has anything but zeros outside the ranges in `used`, which files refer to, or cannot be read there.
        """
        store = self._files.block_store
        payload = block.piece - block_format.SUM_BYTES
        pieces = block_format.count(block.length, block.piece)
        if await store.read(block.id, pieces * block.piece, 1, bypasses_cache=False):  # a write that was never committed
            return True
        for start, end in _gaps(used, pieces * payload):
            while start < end:
                number, offset = divmod(start, payload)
                size = min(end - start, payload - offset)
                if bytes(await store.read(block.id, number * block.piece + offset, size, bypasses_cache=False)) != bytes(size):
                    return True
                start += size
            await asyncio.sleep(0)
        return False

    async def repack(self, blocks: Collection[int]) -> list[str]:
        """Copy the data that files still use out of `blocks`, so that those blocks are deleted with any leftover bytes in them.

        Returns an empty list, or an error message if some of the blocks remain.
        """
        left = set(blocks)
        for _ in range(REPACK_PASSES):
            async with self._files.repacking:
                await evacuate(self._files, left)
            if any(block in self._machine.blocks.all for block in left):
                await self._release_feed()
            left = {block for block in left if block in self._machine.blocks.all}
            if not left:
                return []
        advice = "check that the disks have space, that enough nodes are up, and `loggos fs fsck`"
        return [f"{len(left)} block(s) with deleted bytes cannot be repacked, such as block {min(left)}: {advice}"]

    async def await_deletions(self) -> list[str]:
        """Wait until this node has durably deleted the block files that the metadata does not assign to it.

        Downloads do not delay this. Returns an empty list, or an error message if some are left after WAIT_S.
        """
        disk = self._files.env.disk
        left = self._files.erasing = await self._garbage_files()
        for _ in range(int(WAIT_S * 1000 / RECONCILE_INTERVAL_MS)):
            if not left:
                await disk.sync_dir(DIRECTORY)
                return []
            await asyncio.sleep(RECONCILE_INTERVAL_MS / 1000)
            left &= await self._garbage_files()
        return [f"{len(left)} unused block(s) have not been deleted yet"] if left else []

    async def _garbage_files(self) -> set[int]:
        found = set()
        async for name in paced(await self._files.env.disk.list(DIRECTORY)):
            number, is_partial, _ = name.partition(".")
            if (
                number.isdecimal()
                and self._is_garbage(int(number))
                and not (is_partial and int(number) in self._machine.blocks.all)
            ):
                found.add(int(number))
        return found
