"""Builds the words of a command whose arguments are a user's text."""

from __future__ import annotations

from collections.abc import Sequence


def command_words(command: str, arguments: Sequence[str], *options: str, **flags: bool) -> list[str]:
    """Return a command with its options and the flags that are set. Arguments that look like options follow `--`."""
    options += tuple(f"--{name.replace('_', '-')}" for name, is_set in flags.items() if is_set)
    if any(argument.startswith("-") for argument in arguments):
        return [*command.split(), *options, "--", *arguments]
    return [*command.split(), *arguments, *options]
