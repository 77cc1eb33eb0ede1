"""The format of intermediate data: frames of a size (u32), a CRC-32C (u32) and a payload. A run is a sequence of frames with
sorted records.

Unpickling runs code, and other users may have write access to a job's working directory. Every pickle is therefore signed, and
its signature is verified before it is loaded.
"""

from __future__ import annotations

import hmac
import io
import pickle
import struct
from collections.abc import Callable, Iterator
from typing import Any, Final

from crc32c import crc32c

from loggos.jobs import old_pickles
from loggos.jobs.records import JobError
from loggos.jobs.shipping import pickle_by_value

SIGNATURE_BYTES: Final = 32
_HEAD: Final = struct.Struct(">II")
Run = Iterator[bytes]  # yields the payloads of the frames


def header(payload: bytes) -> bytes:
    """Return the header of the frame with this payload."""
    return _HEAD.pack(len(payload), crc32c(payload))


def read_payloads(read: Callable[[int, int], bytes], start: int, end: int, what: str) -> Run:
    """Yield the payloads of the frames in a byte range. Raises JobError if one is corrupt.

    Each frame takes one call of `read`, and no file stays open, because a reducer may have thousands of runs.
    """
    ahead = read(start, start + _HEAD.size) if start < end else b""
    while start < end:
        size, crc = _HEAD.unpack(ahead) if len(ahead) == _HEAD.size else (0, -1)
        start += _HEAD.size + size
        got = read(start - size, min(start + _HEAD.size, end))
        payload = got[:size]
        ahead = got[size:]
        if not size or crc32c(payload) != crc:
            raise JobError(f"{what} is damaged before byte {start}: check that disk, and run the job again")
        yield payload


def sign(secret: bytes, data: bytes) -> bytes:
    """Return the data, prefixed by its HMAC-SHA256."""
    return hmac.digest(secret, data, "sha256") + data


def verify(secret: bytes, data: bytes) -> memoryview:
    """Return signed data without its signature. Raises JobError if the signature is wrong."""
    body = memoryview(data)[SIGNATURE_BYTES:]
    if not hmac.compare_digest(data[:SIGNATURE_BYTES], hmac.digest(secret, body, "sha256")):
        advice = "only the user who started it can resume it; to use another machine, copy job.key from $LOGGOS_JOBS to it"
        raise JobError(f"this job's stored data was not written with your key: {advice}")
    return body


def dumps(secret: bytes, value: object) -> bytes:
    """Pickle and sign a value."""
    pickler = pickle.Pickler(out := io.BytesIO(), 5)
    pickler.fast = True  # Pickling without the memo is several times faster.
    try:
        pickler.dump(value)
    # The value has cycles, or a class that the job's own file defines.
    except (pickle.PicklingError, AttributeError, ValueError):
        return sign(secret, pickle_by_value(value))
    data = out.getvalue()
    # The inline engine can name a class of the main program, but a worker that resumes the job could not import it.
    return sign(secret, pickle_by_value(value) if b"__main__" in data else data)


def loads(secret: bytes, payload: bytes) -> Any:
    """Verify and unpickle a payload."""
    return old_pickles.loads(verify(secret, payload))
