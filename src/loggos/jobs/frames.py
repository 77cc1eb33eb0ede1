"""The format of a job's intermediate data, such as map output.

A frame consists of a size (u32), a CRC-32C (u32) and a payload, which is a chunk of serialized records. A run is a sequence of
frames whose records are sorted.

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
    """Return the 8 bytes that precede `payload` in an intermediate file: its size and its CRC-32C."""
    return _HEAD.pack(len(payload), crc32c(payload))


def read_payloads(read: Callable[[int, int], bytes], start: int, end: int, what: str) -> Run:
    """Yield the payloads of the length-prefixed, checksummed frames between the byte offsets `start` and `end` of a file.

    `read(start, end)` returns bytes of the file. It is called once per frame, and no file stays open, because a reducer may merge
    thousands of map outputs. A corrupt frame raises JobError, whose message calls the file `what`.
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
    """Check the HMAC-SHA256 at the start of `data` against `secret`, and return the rest. Raises JobError on a mismatch."""
    body = memoryview(data)[SIGNATURE_BYTES:]
    if not hmac.compare_digest(data[:SIGNATURE_BYTES], hmac.digest(secret, body, "sha256")):
        advice = "only the user who started it can resume it; to use another machine, copy job.key from $LOGGOS_JOBS to it"
        raise JobError(f"this job's stored data was not written with your key: {advice}")
    return body


def dumps(secret: bytes, value: object) -> bytes:
    """Pickle a value, and prefix it with its HMAC-SHA256 under `secret`."""
    out = io.BytesIO()
    pickler = pickle.Pickler(out, 5)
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
    """Verify the HMAC of a payload that `dumps` produced, and unpickle it. Raises JobError if the signature is wrong."""
    return old_pickles.loads(verify(secret, payload))
