"""Keeps calls by keyword working after an argument of a released function was renamed (docs/reference/compatibility.md)."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
R = TypeVar("R")


def former_keywords(**renamed: str) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Return a decorator with which a function also accepts the former names of its arguments, given as `former="present"`."""

    def decorate(function: Callable[P, R]) -> Callable[P, R]:
        @wraps(function)
        def call(*arguments: P.args, **keywords: P.kwargs) -> R:
            for former, present in renamed.items():
                if former in keywords:
                    if present in keywords:
                        raise TypeError(f"{function.__name__}(): {former} is the former name of {present}: pass only {present}")
                    keywords[present] = keywords.pop(former)
            return function(*arguments, **keywords)

        return call

    return decorate
