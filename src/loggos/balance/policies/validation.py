"""Validation of options. Each error names the option, its value and the allowed range."""

from __future__ import annotations

import math

from loggos.base.errors import ConfigError


def check_at_least(option: str, value: float, least: float) -> None:
    """Raise ConfigError unless `value` is a finite number of at least `least`."""
    if not (_is_number(value) and value >= least):
        raise ConfigError(f"{option} = {value!r}: must be at least {least:g}")


def check_above(option: str, value: float, bound: float) -> None:
    """Raise ConfigError unless `value` is a finite number greater than `bound`."""
    if not (_is_number(value) and value > bound):
        raise ConfigError(f"{option} = {value!r}: must be greater than {bound:g}")


def check_between(option: str, value: float, least: float, most: float) -> None:
    """Raise ConfigError unless `least` <= `value` <= `most`."""
    if not (_is_number(value) and least <= value <= most):
        raise ConfigError(f"{option} = {value!r}: must be a number from {least:g} to {most:g}")


def check_integer(option: str, value: int, least: int, most: int | None = None) -> None:
    """Raise ConfigError unless `value` is an integer of at least `least` and, if given, at most `most`."""
    if isinstance(value, bool) or not isinstance(value, int) or value < least or (most is not None and value > most):
        allowed = f"of at least {least}" if most is None else f"from {least} to {most}"
        raise ConfigError(f"{option} = {value!r}: must be an integer {allowed}")


def check_one_of(option: str, value: str, allowed: tuple[str, ...]) -> None:
    """Raise ConfigError unless `value` is one of `allowed`."""
    if value not in allowed:
        raise ConfigError(f"{option} = {value!r}: must be one of {', '.join(allowed)}")


def _is_number(value: object) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool) and math.isfinite(value)
