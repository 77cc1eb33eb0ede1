"""Leases: the right of one data process to write one file, and what keeps its blocks alive before a file uses them.

A lease ends when its upload does, when its node is fenced, when its file is deleted, and when the lock that it names is lost.
Nothing of an upload is in the file before its end, so there is nothing to recover: its blocks go, and so does the empty file
that stood for it.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from loggos.base.table import Record, Table
from loggos.files.blocks.records import Block
from loggos.files.blocks.rules import Blocks
from loggos.files.commands import Allocate, Moment, Release, Reserve, Rules
from loggos.files.errors import Kind, Refusal
from loggos.files.ids import Ids
from loggos.files.namespace import paths
from loggos.files.namespace.records import File
from loggos.files.namespace.tree import Tree


class Lease(Record, frozen=True):
    """`file`, `path`: none for a lease on blocks alone. `made_file`: there was none before."""

    id: int
    node: int
    file: int = 0
    path: str = ""
    made_file: bool = False
    token: int = 0
    blocks: tuple[int, ...] = ()


class Leases:
    def __init__(self, ids: Ids, blocks: Blocks, tree: Tree) -> None:
        self._ids, self._blocks, self._tree = ids, blocks, tree
        self.all: Table[int, Lease] = Table(Lease, lambda lease: lease.id)
        self._by_file = self.all.group(lambda lease: lease.file)
        self.rules: Rules = {Reserve: self.reserve, Release: self.release, Allocate: self.allocate}

    def on(self, file: File) -> Lease | None:
        return next((self.all[number] for number in self._by_file.of(file.id)), None)

    def refuse_held(self, file: File, path: str, action: str) -> None:
        if (lease := self.on(file)) is not None:
            why = f"this file lease is currently owned by an upload through node {lease.node}: wait for its end"
            raise Refusal(Kind.BEING_WRITTEN, f"Failed to {action} {path} because {why}")

    def held(self, number: int) -> Lease:
        if number not in self.all:
            raise Refusal(Kind.RETRY, "The upload has lost its lease, and nothing of it is kept: write again")
        return self.all[number]

    def grant(self, node: int, file: int = 0, path: str = "", made_file: bool = False, token: int = 0) -> int:
        number = self._ids.next()
        self.all.put(Lease(number, node, file, path, made_file, token))
        return number

    def end(self, lease: Lease) -> None:
        for block in self.all.drop(lease.id).blocks:
            self._blocks.unpin(block)

    def abandon(self, lease: Lease, now_ms: int) -> None:
        self.end(lease)
        if lease.made_file:
            self._tree.put(self._tree.walk(paths.split(lease.path)), None, now_ms)

    def abandon_all(self, which: Callable[[Lease], bool], now_ms: int) -> None:
        for lease in list(filter(which, self.all)):
            self.abandon(lease, now_ms)

    def moved(self, old: str, new: str | None) -> None:
        """A file or folder has another path, or none."""
        for lease in [lease for lease in self.all if paths.is_within(lease.path, old)]:
            if new is None:
                self.end(lease)
            else:
                self.all.put(replace(lease, path=new + lease.path[len(old) :]))

    # --- rules -----------------------------------------------------------------------------------------------------------------

    def reserve(self, change: Reserve, moment: Moment) -> int:
        return self.grant(moment.node)

    def release(self, change: Release, moment: Moment) -> int:
        if change.lease in self.all:
            self.abandon(self.all[change.lease], moment.now_ms)
        return 0

    def allocate(self, change: Allocate, moment: Moment) -> int:
        lease = self.held(change.lease)
        block = Block(self._ids.next(), change.piece, change.replication, change.holders, lease=lease.id)
        self._blocks.all.put(block)
        self.all.put(replace(lease, blocks=(*lease.blocks, block.id)))
        return block.id
