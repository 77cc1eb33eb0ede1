"""The bpf(2) system call as in linux/bpf.h, and the instructions of RFC 9669 that the redirector needs. Calls raise OSError."""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from loggos.fleet.runner.kernel import checked, libc

R0, R1, R2, R3, R4, R5, R6, R7 = range(8)  # a call takes R1 to R5, returns R0, and preserves the others
STACK: Final = 10
_SYSTEM_CALLS: Final = {"x86_64": 321, "aarch64": 280}  # both are little-endian
_MAP_CREATE, _MAP_UPDATE, _PROG_LOAD, _BTF_LOAD, _LINK_CREATE = 0, 2, 5, 18, 28
_ARRAY, _SK_STORAGE = 2, 24
_NO_PREALLOC: Final = 1
_CGROUP_SOCK_ADDR: Final = 18
_JUMPS: Final = {"==": 0x15, "!=": 0x55, ">=": 0x35}
_FROM_REGISTER: Final = 0x08


class Instruction(NamedTuple):
    """One instruction. An `offset` of None jumps to the end of the program."""

    code: int
    destination: int = 0
    source: int = 0
    offset: int | None = 0
    value: int = 0


def assign(register: int, value: int) -> Instruction:
    """Set a register to an unsigned constant of 32 bits."""
    return Instruction(0xB4, register, value=value)


def assign_map(register: int, descriptor: int) -> list[Instruction]:
    """Make a register refer to a map."""
    return [Instruction(0x18, register, source=1, value=descriptor), Instruction(0)]


def copy(register: int, source: int) -> Instruction:
    """Set a register to another."""
    return Instruction(0xBF, register, source)


def add(register: int, value: int) -> Instruction:
    """Add a constant to a register."""
    return Instruction(0x07, register, value=value)


def load(register: int, base: int, offset: int, size: int = 4) -> Instruction:
    """Read memory into a register."""
    return Instruction({4: 0x61, 8: 0x79}[size], register, base, offset)


def store(base: int, offset: int, register: int) -> Instruction:
    """Write 4 bytes of a register to memory."""
    return Instruction(0x63, base, register, offset)


def call(helper: int) -> Instruction:
    """Call one of the kernel's helper functions."""
    return Instruction(0x85, value=helper)


def end_if(register: int, comparison: str, other: int) -> Instruction:
    """End the program if a comparison of two registers holds."""
    return Instruction(_JUMPS[comparison] | _FROM_REGISTER, register, other, None)


def end_if_value(register: int, comparison: str, value: int) -> Instruction:
    """End the program if a comparison with a constant holds."""
    return Instruction(_JUMPS[comparison], register, 0, None, value)


def _bpf(action: str, command: int, layout: str, *fields: int | bytes) -> int:
    """Make the system call. A field of bytes is passed as a pointer."""
    number = _SYSTEM_CALLS.get(os.uname().machine)
    if number is None or struct.calcsize("P") != 8:
        raise OSError("the machine is neither x86-64 nor ARM64")
    values = [ctypes.cast(ctypes.c_char_p(each), ctypes.c_void_p).value if isinstance(each, bytes) else each for each in fields]
    attributes = struct.pack(layout, *values)
    return checked(libc.syscall(ctypes.c_long(number), command, attributes, len(attributes)), action)


def create_table(value_bytes: int, entries: int) -> int:
    """Return the descriptor of an array of zeros, with indexes of 4 bytes.

    A hash map would reuse a replaced value's memory for another key, even while a program reads it.
    """
    return _bpf("create a BPF map", _MAP_CREATE, "4I", _ARRAY, 4, value_bytes, entries)


def create_socket_storage() -> int:
    """Return the descriptor of a map that keeps 4 bytes with a socket. The kernel demands their type, in the format BTF."""
    names = b"\0int\0"
    integer = struct.pack("4I", 1, 1 << 24, 4, 32)  # type 1: its name, kind, bytes and bits
    header = struct.pack("HBB5I", 0xEB9F, 1, 0, 24, 0, len(integer), len(integer), len(names))
    encoded = header + integer + names
    types = _bpf("load BPF types", _BTF_LOAD, "Q8xI", encoded, len(encoded))
    try:
        return _bpf("create BPF socket storage", _MAP_CREATE, "5I28x3I", _SK_STORAGE, 4, 4, 0, _NO_PREALLOC, types, 1, 1)
    finally:
        os.close(types)


def put(table: int, key: bytes, value: bytes) -> None:
    """Overwrite an entry in place."""
    _bpf("update a BPF map", _MAP_UPDATE, "IQQ", table, key, value)


def attach(body: Sequence[Instruction], cgroup: int, hook: int) -> int:
    """Run a program, which allows every call, at a cgroup's hook until the returned descriptor is closed."""
    allow = [assign(R0, 1), Instruction(0x95)]
    code = b""
    for index, each in enumerate([*body, *allow]):
        offset = len(body) - index - 1 if each.offset is None else each.offset
        code += struct.pack("BBhI", each.code, each.source << 4 | each.destination, offset, each.value & 0xFFFF_FFFF)
    program = _bpf("load a BPF program", _PROG_LOAD, "IIQQ44xI", _CGROUP_SOCK_ADDR, len(code) // 8, code, b"", hook)
    try:
        return _bpf("attach a BPF program", _LINK_CREATE, "3I", program, cgroup, hook)
    finally:
        os.close(program)
