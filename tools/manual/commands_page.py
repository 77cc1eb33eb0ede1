"""Generates docs/reference/commands.md from the Typer application and the table of exit codes.

It reads the commands' parameters, not their formatted help, which would depend on the terminal.
"""

from __future__ import annotations

import inspect
import re
from collections import Counter
from collections.abc import Iterator
from enum import Enum, EnumType
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import typer

from loggos.__main__ import TOOLS
from loggos.cli.exit_codes import Situation
from loggos.cli.main import build_app
from tools.manual.markdown import code, escaped, fenced, link, page, table

INTRODUCTION = """\
`loggos help COMMAND` prints a command's help. `loggos --version` prints the version, and `loggos --install-completion` sets up
completion for your shell."""
UNITS = """\
| value | examples | units |
|---|---|---|
| `DURATION` | `500ms`, `1.5s`, `1h30m` | `ms`, `s`, `m` or `min`, `h`, `d` |
| `SIZE` | `512KiB`, `1.5GiB` | `B`, `KiB`, `MiB`, `GiB`, `TiB`, in any case. `G` and `Gi` mean `GiB` |

`kB`, `MB`, `GB` and `TB` are decimal, except in `loggos fs`, where all units are binary.

| a number without a unit, in | means |
|---|---|
| a flag that names a unit, such as `--split-mb` or `--days` | that unit; `mb` is MiB |
| the durations of `alert`, `backup schedule` and `job prune` | an error, except for 0 |
| other durations | seconds |
| the sizes of `fs` and `znode` | bytes |
| `proxy --memory` and `--upload-disk` | MiB |
| `bench uploads --size` | kB |
| other sizes | an error |"""
_WRITTEN_DEFAULT = re.compile(r"\s*\[default: (.*)\]\.?\s*$", re.DOTALL)  # a default that is not the parameter's own value
_EXAMPLE = re.compile(r"Examples?:\s*")
_PARAMETER_COLUMNS = ("argument or option", "description", "default")
_SHARING_MIN = 10  # an option that this many commands describe alike is described once
Row = tuple[str, ...]


def render() -> str:
    root = typer.main.get_command(build_app(TOOLS))
    commands = _subcommands(root, "loggos")
    blocks = [INTRODUCTION, _summaries(commands), "## Durations and sizes", UNITS, "## Exit codes", _exit_codes()]
    shared = _shared_options(root)
    blocks += ["## Shared options", "Each command below names those of these options that it takes."]
    blocks.append(table(("option", "description", "default"), shared))
    for path, command in commands.items():
        blocks += _described(path, command, shared, level=2)
    return page("Commands", blocks)


def _shared_options(root: Any) -> list[Row]:
    counts = Counter(row for command in _all_commands(root) for row in _parameter_rows(command))
    return sorted(row for row, count in counts.items() if count >= _SHARING_MIN and row[0].startswith("`-"))


def _all_commands(group: Any) -> Iterator[Any]:
    for command in _subcommands(group, "").values():
        yield command
        yield from _all_commands(command)


def _exit_codes() -> str:
    situations = sorted(Situation, key=lambda situation: situation.exit_code)
    return table(("code", "situation"), [(str(int(each.exit_code)), escaped(each.description)) for each in situations])


def _subcommands(command: Any, path: str) -> dict[str, Any]:
    """Return the visible commands of a group by their whole names, in the order of its help."""
    if not hasattr(command, "commands"):
        return {}
    names = command.list_commands(typer.Context(command))
    return {f"{path} {name}": command.commands[name] for name in names if not command.commands[name].hidden}


def _paragraphs(command: Any) -> list[str]:
    return inspect.cleandoc(command.help or "").replace("\b\n", "").partition("\f")[0].split("\n\n")


def _summaries(commands: dict[str, Any]) -> str:
    rows = [
        (link(code(path), path), escaped(command.short_help or _paragraphs(command)[0])) for path, command in commands.items()
    ]
    return table(("command", "summary"), rows)


def _described(path: str, command: Any, shared: list[Row], level: int) -> Iterator[str]:
    subcommands = _subcommands(command, path)
    paragraphs = _paragraphs(command)
    examples = [_EXAMPLE.sub("", paragraph, count=1) for paragraph in paragraphs if _EXAMPLE.match(paragraph)]
    yield f"{'#' * level} {code(path)}"
    yield from (escaped(paragraph) for paragraph in paragraphs if not _EXAMPLE.match(paragraph))
    if not subcommands:
        yield fenced(_usage(path, _visible_parameters(command)))
    rows = _parameter_rows(command)
    yield table(_PARAMETER_COLUMNS, [row for row in rows if row not in shared])
    if flags := [_first_flag(row) for row in rows if row in shared]:
        yield f"{link('Shared options', 'Shared options')}: {', '.join(flags)}."
    if examples:
        yield "Example:"
        yield fenced("\n".join(examples), "sh")
    yield _summaries(subcommands)
    for subpath, subcommand in subcommands.items():
        yield from _described(subpath, subcommand, shared, level + 1)


def _visible_parameters(command: Any) -> list[Any]:
    return [parameter for parameter in command.params if not getattr(parameter, "hidden", False)]


def _parameter_rows(command: Any) -> list[Row]:
    parameters = _visible_parameters(command)
    declared = inspect.signature(command.callback, eval_str=True).parameters if parameters else {}
    return [_parameter_row(parameter, declared[parameter.name].annotation) for parameter in parameters]


def _first_flag(row: Row) -> str:
    return code(re.split("[ ,]", row[0].strip("`"))[0])


def _is_argument(parameter: Any) -> bool:
    return bool(parameter.param_type_name == "argument")


def _usage(path: str, parameters: list[Any]) -> str:
    options = [] if all(map(_is_argument, parameters)) else ["[OPTIONS]"]
    return " ".join([path, *options, *map(_spelling, filter(_is_argument, parameters))])


def _spelling(parameter: Any, annotation: Any = str) -> str:
    if _is_argument(parameter):
        if parameter.metavar and not parameter.metavar.isidentifier():
            return str(parameter.metavar)  # it has its own brackets or dots
        name = (parameter.metavar or parameter.name.upper()) + ("..." if parameter.nargs == -1 else "")
        return name if parameter.required else f"[{name}]"
    flags = " / ".join(filter(None, [", ".join(parameter.opts), ", ".join(parameter.secondary_opts)]))
    if parameter.is_flag or parameter.count:
        return flags
    return f"{flags} {parameter.metavar or _value_name(annotation)}"


def _value_name(annotation: Any) -> str:
    """Return a placeholder for a value. It comes from the type annotation, because Typer's own types differ between versions."""
    if get_origin(annotation) is Literal:
        return "|".join(map(str, get_args(annotation)))
    if get_args(annotation):  # `Annotated[X, …]`, `X | None` or `list[X]`
        return _value_name(get_args(annotation)[0])
    if isinstance(annotation, EnumType):
        return "|".join(map(_value_text, annotation))
    return {int: "N", float: "NUMBER", Path: "PATH"}.get(annotation, "TEXT")


def _value_text(value: object) -> str:
    return str(value.value if isinstance(value, Enum) else value)


def _parameter_row(parameter: Any, annotation: Any) -> Row:
    text = getattr(parameter, "help", None) or ""
    written = _WRITTEN_DEFAULT.search(text)
    sentences = [escaped(_WRITTEN_DEFAULT.sub("", text)).strip().removesuffix(".")]
    if parameter.multiple:
        sentences.append("Repeatable" if "repeat" not in text.lower() else "")
    if parameter.envvar:
        sentences.append(f"Environment variable: {code(parameter.envvar)}")
    description = " ".join(f"{sentence}." for sentence in sentences if sentence)
    return code(_spelling(parameter, annotation)), description, escaped(written[1]) if written else _default(parameter)


def _default(parameter: Any) -> str:
    if parameter.required:
        return "required"
    if isinstance(parameter.show_default, str):
        return escaped(parameter.show_default)
    value = parameter.default
    if isinstance(value, bool):
        return code(parameter.opts[0]) if value else ""
    if value is None or callable(value) or not parameter.show_default:
        return ""
    return code(",".join(map(_value_text, value)) if isinstance(value, list | tuple) else _value_text(value))
