"""Finds a key that was written with two schemas, and so counts twice in `latest`.

Such keys are reported, not merged: `{"id": 1}` may be a customer in one schema and an order in the other.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from loggos.analytics.decoding.formats import FormatError, RecordDecoder
from loggos.analytics.decoding.formats.connect import ENVELOPE_START
from loggos.analytics.decoding.positions import Position
from loggos.analytics.decoding.values import NULL, Records

_HAS_SCHEMA: Final = rf"^(?:\x00|{ENVELOPE_START})"
_ENTRY: Final = np.dtype([("hash", "i8"), ("partition", "i4"), ("offset", "i8"), ("is_row", "?")])


class SplitKeys:
    """Is given the newest record of each key, including tombstones. It keeps 21 bytes for each key that has a schema."""

    def __init__(self, decoder: RecordDecoder) -> None:
        self._decoder = decoder
        self._entries = bytearray()
        self._failure = ""

    def add(self, batch: pa.RecordBatch) -> None:
        """Note the keys of a batch."""
        batch = batch.filter(pc.match_substring_regex(batch["key"], _HAS_SCHEMA))
        if self._failure or not len(batch):
            return
        try:
            texts = self._decoder.keys(batch["key"], batch["headers"] if "headers" in batch.schema.names else None).text
        except FormatError as error:  # The query may not need the keys.
            self._failure = f"keys with different schemas cannot be compared: {error}"
            return
        keys = texts.to_pylist()
        is_envelope = pc.match_substring_regex(texts, f"^{ENVELOPE_START}")
        payloads = Records(texts.filter(is_envelope)).member("payload").texts
        for row, payload in zip(pc.indices_nonzero(is_envelope).to_pylist(), payloads, strict=True):
            keys[row] = keys[row] if payload is NULL else str(payload, "utf-8")
        columns = (list(map(hash, keys)), batch["partition"], batch["offset"], batch["value"].is_valid())
        self._entries += np.rec.fromarrays(list(map(np.asarray, columns)), dtype=_ENTRY).tobytes()

    def warning(self) -> str:
        """Return a warning if a record with the same decoded key may have superseded a row, or else ""."""
        entries = np.frombuffer(self._entries, _ENTRY)
        entries = entries[np.lexsort((entries["offset"], entries["partition"], entries["hash"]))]
        first, second = entries[:-1], entries[1:]
        may_be_outdated = first["is_row"] | (second["is_row"] & (first["partition"] != second["partition"]))
        splits = np.flatnonzero((first["hash"] == second["hash"]) & may_be_outdated)
        if not len(splits):
            return self._failure
        one, other = (Position(int(each["partition"]), int(each["offset"])) for each in (first[splits[0]], second[splits[0]]))
        return (
            f"some rows may be outdated: the keys at {one} and {other} differ only in their schemas, and count as two. "
            "To merge such keys, query the topic, and group by the key's fields"
        )
