"""What a removal deletes and what it leaves, as the route `app.inventory` returns it."""

from __future__ import annotations

import msgspec

from loggos.base.sizes import format_size


class Item(msgspec.Struct, frozen=True):
    """One thing that a cluster stores. `size_bytes` is None if it has no size worth naming, or that is unknown."""

    kind: str
    name: str
    size_bytes: int | None = None
    note: str = ""
    node: int = 0  # that has it, if only one does

    def __str__(self) -> str:
        size = "" if self.size_bytes is None else f" ({format_size(self.size_bytes)})"
        place = f" on node {self.node}" if self.node else ""
        return f"{self.kind} {self.name}".rstrip() + place + size + (f": {self.note}" if self.note else "")


class Inventory(msgspec.Struct, frozen=True):
    """What a removal deletes (`goes`) and leaves (`stays`). While `is_busy`, nodes are still deleting, and nothing is listed."""

    goes: tuple[Item, ...] = ()
    stays: tuple[Item, ...] = ()
    is_busy: bool = False
    failure: str = ""  # of a step that is being repeated
    down_nodes: tuple[int, ...] = ()

    def sections(self) -> list[tuple[str, tuple[Item, ...]]]:
        """Return the lists that are not empty, each with its heading."""
        sections = (("This deletes for good:", self.goes), ("This stays:", self.stays))
        return [(heading, items) for heading, items in sections if items]
