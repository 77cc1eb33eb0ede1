"""Restores the file system from a backup: it writes all blocks to one node, and updates the block metadata to match."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from msgspec.structs import replace

from loggos.files.blocks.table_rows import Block, DataNode
from loggos.files.state_machine import FilesStateMachine
from loggos.files.store import block_format
from loggos.files.store.block_store import path_of


def stored_size(block: Block) -> int:
    """Return the bytes that the committed part of a block takes in its file, with checksums and padding."""
    return block_format.count(block.length, block.piece) * block.piece


def place_blocks(machine: FilesStateMachine, node: int) -> None:
    """Forget the former data nodes, and make `node` the only one with a replica of each block. All uploads must have ended.

    The other nodes fetch their replicas when they join, as they do after a disk was lost.
    """
    machine.receipts.replace_contents(machine.receipts.empty_copy())
    machine.blocks.stores.replace_contents(machine.blocks.stores.empty_copy())
    if len(machine.blocks.all):
        machine.blocks.stores.put(DataNode(node, epoch=1))
    for block in machine.blocks.all.walk():
        machine.blocks.all.put(replace(block, holders=(node,), damaged=(), move=None, is_sealed=True))


def write_block(directory: Path, block: int, pieces: Iterable[bytes]) -> None:
    """Write the buffers `pieces` durably as the file of `block`, under the data directory `directory`. Raises OSError."""
    with open(directory / path_of(block), "xb") as file:
        file.writelines(pieces)
        file.flush()
        os.fsync(file.fileno())
