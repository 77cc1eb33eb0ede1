"""Turns the bytes of keys and values into JSON text: the first stage of decoding. See docs/reference/kafka.md."""

from loggos.analytics.decoding.formats.errors import FormatError
from loggos.analytics.decoding.formats.hints import ITEM, Hint, Hints, merge_hints
from loggos.analytics.decoding.formats.records import Decoded, DecodedBatch, RecordDecoder
from loggos.analytics.decoding.formats.settings import RegistrySettings

__all__ = ["ITEM", "Decoded", "DecodedBatch", "FormatError", "Hint", "Hints", "RecordDecoder", "RegistrySettings", "merge_hints"]
