"""Time as the client counts it, and as its callers say it.

Waiting is said in the words of `threading`: `timeout` in seconds, None or -1 for ever, `blocking=False` not at all. `timeout_s`
is taken for `timeout` everywhere.
"""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Callable
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, overload

from loggos.base.errors import ClientError

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
S_contra = TypeVar("S_contra", contravariant=True)
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def now_s() -> float:
    """Seconds that never go back and go on while the machine is suspended (where the platform has such a clock)."""
    return time.clock_gettime(_CLOCK)


class BoundTimeoutMethod(Protocol[P, R_co]):
    """What type checkers know of a method that takes both names."""

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...
    @overload
    def __call__(self, *args: Any, timeout_s: float | None, **kwargs: Any) -> R_co: ...


class TimeoutMethod(Protocol[S_contra, P, R_co]):
    """The same in its class."""

    def __get__(self, instance: S_contra, owner: Any = None) -> BoundTimeoutMethod[P, R_co]: ...


@overload
def accepts_timeout_s(function: Callable[Concatenate[S_contra, P], R]) -> TimeoutMethod[S_contra, P, R]: ...
@overload
def accepts_timeout_s(function: Callable[P, R]) -> Callable[P, R]: ...
def accepts_timeout_s(function: Callable[..., R]) -> Any:
    """Take `timeout_s=` for `timeout=`, and so on: both have been documented, and every program may go on with its own."""

    @functools.wraps(function)
    def renamed(*args: Any, **kwargs: Any) -> R:
        for name in [name for name in kwargs if name.endswith("timeout_s")]:
            plain = name.removesuffix("_s")
            if plain in kwargs:
                raise ClientError(f"{plain} and {name} are two names of one argument: give one of them")
            kwargs[plain] = kwargs.pop(name)
        return function(*args, **kwargs)

    return renamed


def is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and value == value


def parse_timeout(timeout: float | None) -> float | None:
    """How many seconds to wait, None for ever."""
    if timeout is None:
        return None
    if not is_number(timeout):
        raise ClientError(f"timeout={timeout!r} is no number of seconds: give one, or None to wait for ever")
    return None if timeout == -1 or timeout > threading.TIMEOUT_MAX else max(float(timeout), 0.0)


def parse_acquire_timeout(blocking: bool | float | None, timeout: float | None, default: float | None = None) -> float | None:
    """How many seconds `acquire(blocking, timeout)` is to wait, None for ever: as `threading.Lock` means it, but that a number in
    the first place is a timeout. `usual`: where neither says anything.
    """
    if blocking is False:
        if timeout not in (None, -1):
            raise ClientError(f"blocking=False does not wait, so timeout={timeout!r} says nothing: give one of them")
        return 0.0
    if blocking is not None and blocking is not True:
        if timeout is not None:
            raise ClientError(f"acquire({blocking!r}, timeout={timeout!r}) has two timeouts: give one of them")
        timeout = blocking
    return default if timeout is None else parse_timeout(timeout)
