"""Parses the options of `loggos plan what-if`, which the web console accepts as text too.

They describe a *scenario* whose effect on the cluster is to be predicted: a multiple of the load, lost nodes, and added nodes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from loggos.base.errors import InputError
from loggos.capacity.impact.inputs import ADDED_MAX, NodeSize
from loggos.fleet.fleet_file.values import parse_cpu, parse_memory

LOAD_MAX: Final = 1000  # the highest multiple of the load
DIGITS_MAX: Final = 9  # the most digits in a node's id, or in a number of nodes


def parse_load(text: str) -> float:
    """Return the factor in "3x" or "3". Raises InputError."""
    try:
        factor = float(text.strip().lower().removesuffix("x").removesuffix("×"))
    except ValueError:
        factor = 0.0
    if not 0 < factor <= LOAD_MAX:
        raise InputError(f"--load {text}: must be a factor above 0 and at most {LOAD_MAX}, such as 3x")
    return factor


def parse_nodes(texts: Iterable[str]) -> tuple[int, ...]:
    """Return the nodes in texts such as "2" or "1,2", each once. Raises InputError."""
    parts = [part.strip() for text in texts for part in text.split(",")]
    for part in parts:
        if not part.isdecimal() or len(part) > DIGITS_MAX:
            raise InputError(f"--without-node {part}: must be a node's number, such as 2; `loggos status` lists them")
    return tuple(dict.fromkeys(map(int, parts)))


def parse_added(text: str) -> tuple[NodeSize, ...]:
    """Return the sizes of the nodes to add, from a count such as "2" or one size such as "cpu=4,memory=8GiB".

    A size of 0, which is the default, stands for as much as the cluster's largest node offers. Raises InputError.
    """
    if text.strip().isdecimal() and len(text) <= DIGITS_MAX and 0 < int(text) <= ADDED_MAX:
        return (NodeSize(),) * int(text)
    pairs = {key.strip(): value.strip() for key, _, value in (part.partition("=") for part in text.split(","))}
    if not pairs.keys() <= {"cpu", "memory"}:
        raise InputError(f"--add-node {text}: must be a number from 1 to {ADDED_MAX}, or a size such as cpu=4,memory=8GiB")
    try:
        cpu_milli = parse_cpu(pairs["cpu"]) if "cpu" in pairs else 0
        memory_mib = parse_memory(pairs["memory"]) if "memory" in pairs else 0
        return (NodeSize(cpu_milli, memory_mib),)
    except InputError as error:
        raise InputError(f"--add-node {text}: {error}") from None
