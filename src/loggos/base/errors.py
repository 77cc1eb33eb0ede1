"""The exceptions that Loggos raises. They fall into two main families.

An `InternalError` means that this node can no longer be trusted, so the node stops. A `ClientError` or `PeerError` is the other
side's fault: it is answered with the protocol's error code, or that connection is closed, and other connections are not affected.
Every message states what failed, on what, and what to do about it.
"""

from __future__ import annotations

from enum import IntEnum


class LoggosError(Exception):
    """The base class of every error that Loggos raises on purpose."""


class InternalError(LoggosError):
    """An invariant of this node is broken, or its disk cannot be trusted. The node stops."""


class StorageError(InternalError):
    """A write or an fsync failed. An fsync is never retried, so the node stops; the other nodes hold the acknowledged data."""


class DamageError(StorageError):
    """Stored data is corrupt in a way that a torn write cannot explain. `path` and `offset` locate the corruption."""

    def __init__(self, path: str, offset: int, why: str) -> None:
        super().__init__(f"{path} is damaged at byte {offset}: {why}")
        self.path = path
        self.offset = offset
        self.why = why


class OutOfSpaceError(LoggosError):
    """The disk is full. Writes are rejected until space is freed; reads continue."""


class ConfigError(LoggosError):
    """The configuration, the command line or the data directory is not usable. Nothing was overwritten."""


class InputError(LoggosError):
    """Input that the user supplied, such as a job's input file or a series of measurements, is not usable.

    The message says where the problem is, and what to fix or measure next.
    """


class OperationError(LoggosError):
    """An operation that was validly requested, such as joining a cluster, was rejected or has failed."""


class PeerError(LoggosError):
    """Another node violated the node-to-node protocol. Its connection is closed."""


class ClientError(LoggosError):
    """A client violated its protocol, or made a request that cannot be carried out."""


class FrameError(ClientError):
    """A client sent an invalid frame (too long, of negative length, or truncated). The connection is closed."""


class OverloadedError(LoggosError):
    """A bounded queue is full. The caller must wait or shed load."""


class NotReadyError(LoggosError):
    """No leader is known, or this node has not caught up. Retry later or on another node."""


class ExitCode(IntEnum):
    """The exit status of a command."""

    OK = 0
    FAILED = 1
    USAGE = 2
    UNREACHABLE = 3
    INTERRUPTED = 130
    HADOOP_USAGE = 255
