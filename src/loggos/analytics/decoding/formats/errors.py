"""The two ways in which decoding fails: the reader's setup is wrong, or one record is."""

from collections.abc import Iterator
from contextlib import contextmanager

from loggos.base.errors import ClientError
from loggos.base.extras import missing_extra


class FormatError(ClientError):
    """No record of some kind can be decoded, because a registry, a schema or a library is missing or faulty."""


class UnreadableError(ValueError):
    """The bytes of one record are not what their format requires. The message says why."""


@contextmanager
def needing_extra() -> Iterator[None]:
    """Turn a failed import into a `FormatError` that says what to install."""
    try:
        yield
    except ImportError as error:
        raise FormatError(missing_extra("reading Avro, Protobuf or a schema registry", "formats")) from error
