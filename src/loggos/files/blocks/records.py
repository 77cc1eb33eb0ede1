"""Blocks, and the nodes that store them.

A block has one writer, who only ever adds to its end, and its id is never given again. So any two replicas agree as far as both
go, and what HDFS needs generations and block recovery for comes down to one number on the log: the committed length.
"""

from __future__ import annotations

from enum import IntEnum

from loggos.base.table import Record, Table


class AdminState(IntEnum):
    SERVICE = 0
    MAINTENANCE = 1  # it gets nothing, and what it holds is not replaced while it is away
    DECOMMISSION = 2  # it gives up all that it holds


class DataNode(Record, frozen=True):
    """`epoch`: of the data process that joined last."""

    node: int
    epoch: int
    rack: str = ""
    is_live: bool = False
    is_full: bool = False
    mode: AdminState = AdminState.SERVICE

    @property
    def is_in_service(self) -> bool:
        return self.is_live and self.mode is AdminState.SERVICE

    @property
    def accepts_replicas(self) -> bool:
        return self.is_in_service and not self.is_full


class Block(Record, frozen=True):
    """It lives while files use it or its writer's lease lasts."""

    id: int
    piece: int  # bytes on disk for each checksum
    asked: int  # the replication that its writer asked for
    holders: tuple[int, ...]  # have all `length` bytes on their disks, as far as anybody knows
    length: int = 0
    is_sealed: bool = False
    lease: int = 0
    damaged: tuple[int, ...] = ()  # were holders; their whole pieces may yet save the block
    uses: tuple[tuple[int, int], ...] = ()  # replication, and the bytes that files of it use; ascending
    move: tuple[int, int] | None = None  # the balancer's wish: source, target

    @property
    def target_replication(self) -> int:
        return self.uses[-1][0] if self.uses else self.asked

    @property
    def used_bytes(self) -> int:
        return sum([size for _, size in self.uses])


DataNodes = Table[int, DataNode]
