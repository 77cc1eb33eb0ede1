"""The checksums of S3's x-amz-checksum headers, and how those of parts combine into that of an object."""

from __future__ import annotations

import hashlib
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any, Final, Protocol

from loggos.base.interfaces import Buffer
from loggos.files.s3.errors import S3Error
from loggos.files.s3.unsupported import not_implemented

COMPOSITE: Final = "COMPOSITE"
FULL_OBJECT: Final = "FULL_OBJECT"
TYPES: Final = {  # the checksum types that a multipart upload can have with each algorithm, the default first
    "CRC32": (COMPOSITE, FULL_OBJECT),
    "CRC32C": (COMPOSITE, FULL_OBJECT),
    "CRC64NVME": (FULL_OBJECT,),
    "SHA1": (COMPOSITE,),
    "SHA256": (COMPOSITE,),
}
HEADERS: Final = {algorithm: f"x-amz-checksum-{algorithm.lower()}" for algorithm in TYPES}
_CRCS: Final = {"CRC32": ("CRC32", 4), "CRC32C": ("CRC32-ISCSI", 4), "CRC64NVME": ("CRC64-NVME", 8)}  # model, bytes


class Hash(Protocol):
    """The part of hashlib's interface that CRCs have too."""

    def update(self, data: Buffer, /) -> None:
        """Add data."""

    def digest(self) -> bytes:
        """Return the digest of the data so far."""


@cache
def _model(name: str) -> Any:
    import anycrc  # A node without S3 clients does not pay for it.

    return anycrc.Model(name)


class _Crc:
    def __init__(self, model: str, size: int) -> None:
        self._model = _model(model)
        self._size = size
        self._value = 0

    def update(self, data: Buffer, /) -> None:
        if data:
            self._value = self._model.calc(data, self._value)

    def append(self, digest: bytes, length: int) -> None:
        if length:
            self._value = self._model.combine(self._value, int.from_bytes(digest), length)

    def digest(self) -> bytes:
        return self._value.to_bytes(self._size)


def start(algorithm: str) -> Hash:
    """Return an empty hash of one of S3's algorithms, or of MD5."""
    return _Crc(*_CRCS[algorithm]) if algorithm in _CRCS else hashlib.new(algorithm.lower(), usedforsecurity=False)


def encode(total: Hash) -> str:
    """Return a digest as S3 writes it."""
    return b64encode(total.digest()).decode()


def algorithm_of(headers: Mapping[str, str]) -> str:
    """Return the checksum algorithm that a request names in any way, or "". Raises S3Error for several, or an unknown one."""
    named = {algorithm for algorithm, header in HEADERS.items() if header in headers}
    for header in ("x-amz-trailer", "x-amz-checksum-algorithm"):
        if header in headers:
            named.add(headers[header].upper().removeprefix("X-AMZ-CHECKSUM-"))
    if len(named) > 1:
        raise S3Error(400, "InvalidRequest", "The request names several checksum algorithms: send one checksum")
    algorithm = named.pop() if named else headers.get("x-amz-sdk-checksum-algorithm", "").upper()
    if algorithm and algorithm not in TYPES:
        raise not_implemented(f"The checksum algorithm {algorithm:.64}")
    return algorithm


def is_placeholder(name: str, value: str, parameters: Mapping[str, str]) -> bool:
    """Return whether a URL's parameter is the checksum of an empty body, which an SDK adds if it presigns without the content."""
    algorithm = parameters.get("x-amz-sdk-checksum-algorithm", "CRC32").upper()
    return name == HEADERS.get(algorithm) and value == encode(start(algorithm))


def without_checksums(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the other headers."""
    return {name: value for name, value in headers.items() if not name.startswith("x-amz-checksum-")}


def type_of(checksum: str) -> str:
    """Return the type of an object's checksum. A composite one ends with the number of parts."""
    return COMPOSITE if "-" in checksum else FULL_OBJECT


def combine(algorithm: str, checksum_type: str, parts: Sequence[tuple[str, int]]) -> str:
    """Return an object's checksum from the checksum and the length of each part."""
    if checksum_type == COMPOSITE:
        total = start(algorithm)
        for checksum, _ in parts:
            total.update(b64decode(checksum))
        return f"{encode(total)}-{len(parts)}"
    crc = _Crc(*_CRCS[algorithm])
    for checksum, length in parts:
        crc.append(b64decode(checksum), length)
    return encode(crc)


def mismatch(name: str) -> S3Error:
    """Return the error for data that does not have the checksum that the client sent."""
    return S3Error(400, "BadDigest", f"The {name} that was sent does not match the data, so nothing was stored: send it again")
