"""Actions: the changes that a user can make. Each opens a dialog with its inputs and the equivalent command."""

from __future__ import annotations

import re
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar, NamedTuple, Self, get_type_hints

import msgspec

from loggos.base.errors import InputError
from loggos.ui.request import Request


@dataclass(frozen=True, slots=True)
class Input:
    """Marks a field of an action as one that the user fills in: `Annotated[int, Input("Partitions")]`."""

    label: str
    hint: str = ""
    choices: tuple[str, ...] = ()
    is_multiline: bool = False


class FormField(NamedTuple):
    """A field as the dialog shows it. Without an `input` it is hidden, and has the value that the action's button gave it."""

    name: str
    value: str
    input: Input | None
    is_required: bool
    is_flag: bool


class Done(NamedTuple):
    """What an action has done, and the page to go to. `shown_once` is text that the user must copy, such as a profile."""

    message: str
    link: str = ""
    shown_once: str = ""


class Action(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of one change. An action with a `WARNING` is destructive, and runs only if the user has confirmed it.

    `TITLE` and `WARNING` may name hidden fields, as in "Delete the topic {name}".
    """

    TITLE: ClassVar[str]
    BUTTON: ClassVar[str]
    WARNING: ClassVar[str] = ""

    @abstractmethod
    def command(self) -> Sequence[str]:
        """Return the words after `loggos` of the command that does the same."""

    @abstractmethod
    def run(self, request: Request) -> Done:
        """Make the change with the user's clients, so that the cluster checks the user's rights."""

    @classmethod
    def listing(cls, request: Request) -> Sequence[tuple[str, Sequence[object]]]:
        """Return lists with headings that the dialog shows below the warning, such as what the action would delete."""
        return ()

    @classmethod
    def form_fields(cls, values: Mapping[str, str]) -> list[FormField]:
        """Return the fields of the dialog, with `values` or else their defaults."""
        hints = get_type_hints(cls, include_extras=True)
        fields = []
        for each in msgspec.structs.fields(cls):
            marks = [mark for mark in getattr(hints[each.name], "__metadata__", ()) if isinstance(mark, Input)]
            default = "" if each.required or each.default is None or each.default is False else str(each.default)
            value = values.get(each.name, default)
            fields.append(FormField(each.name, value, marks[0] if marks else None, each.required, each.default is False))
        return fields

    @classmethod
    def parse(cls, values: Mapping[str, str]) -> Self:
        """Return the action for a submitted form, in which an empty field means its default. Raises InputError."""
        labels = {}
        given = {}
        for each in cls.form_fields(values):
            labels[each.name] = each.input.label if each.input else each.name
            is_one_line_input = each.input is not None and not each.input.is_multiline
            if value := each.value.strip() if is_one_line_input else each.value:
                given[each.name] = value
            elif each.is_required:
                raise InputError(f"fill in {labels[each.name]}")
            if value and each.input and each.input.choices and value not in each.input.choices:
                raise InputError(f"{labels[each.name]} must be one of: {', '.join(each.input.choices)}")
        try:
            return msgspec.convert(given, cls, strict=False)
        except msgspec.ValidationError as error:
            reason, _, name = str(error).removesuffix("`").partition(" - at `$.")
            reason = re.sub(r"Expected `int[^`]*`(, got `str`)?", "enter a whole number", reason)
            raise InputError(f"{labels[name]}: {reason}" if name in labels else reason) from None


def command_words(command: str, arguments: Sequence[str], *options: str, **flags: bool) -> list[str]:
    """Return a command with its options and the flags that are set. Arguments that look like options follow `--`."""
    options += tuple(f"--{name.replace('_', '-')}" for name, is_set in flags.items() if is_set)
    if any(argument.startswith("-") for argument in arguments):
        return [*command.split(), *options, "--", *arguments]
    return [*command.split(), *arguments, *options]
