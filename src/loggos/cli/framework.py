"""What all commands share on top of Typer: common options, the layout of help, and running a command in this process.

A command's docstring is its help. The first paragraph is the summary, and the last ones begin with "Example:". A default that is
not the parameter's own value is written into the option's help as "[default: …]".
"""

from __future__ import annotations

import copy
import inspect
import os
import re
import sys
from collections.abc import Callable, Sequence
from functools import wraps
from pathlib import Path
from typing import Annotated, Any, Final, Literal, get_type_hints

import typer
from typer.core import TyperArgument, TyperCommand, TyperGroup, TyperOption

from loggos.base.engine_names import ENGINE_NAMES
from loggos.cli.cluster_choice import DEFAULT_CHOICE as DEFAULT_CHOICE
from loggos.cli.cluster_choice import ClusterChoice, cluster_of_command

PROFILE_VARIABLE: Final = "LOGGOS_PROFILE"
PROFILE_HELP: Final = "Profile for a secured cluster, which also supplies its address"
ADDRESSES: Final = "HOST:PORT[,…]"
SHORT_HELP: Final = {"help_option_names": ["-h", "--help"]}  # only for the tools: in Hadoop's syntax, -h has other meanings
PASS_THROUGH: Final = {"allow_extra_args": True, "ignore_unknown_options": True}  # for options in Hadoop's syntax
_PLACEHOLDERS: Final = {"int": "N", "float": "NUMBER", "path": "PATH", "str": "TEXT"}  # by Python type
_HELP_COLUMNS_MIN: Final = 24  # for the description of an option
_TABLE_MARGIN_COLUMNS: Final = 17  # the borders, the gaps between cells, and the mark of a required option
_Rule = Literal["takes_urls", "runs_locally", "always_connects", "prefers_profile", "finds_jobs", "runs_jobs"]


def _note_profile(context: typer.Context, path: Any) -> Any:
    """Keep the value of --profile for the choice of the cluster, because most commands have no parameter for it."""
    context.meta[PROFILE_VARIABLE] = os.path.abspath(os.path.expanduser(path)) if path else ""
    return path


def _parse_cluster(value: str | ClusterChoice) -> ClusterChoice:
    return ClusterChoice(value) if isinstance(value, str) else value


def cluster_rules[F: Callable[..., Any]](*rules: _Rule) -> Callable[[F], F]:
    """Return a decorator for a command whose other arguments bear on the choice of its cluster (cli/cluster_choice.py).

    - `takes_urls`: its arguments may be URLs, which name a server or refer to the cluster.
    - `runs_locally`: it needs a cluster only for such URLs.
    - `always_connects`: it needs the cluster even if it is given another server.
    - `prefers_profile`: it was released without $LOGGOS_CLUSTER, and ignores it.
    - `finds_jobs`: the cluster on which this machine ran the job, or its last job, ranks above this machine's node.
    - `runs_jobs`: it runs a job's code or opens a job's URLs, which find the cluster in environment variables.
    """

    def mark(function: F) -> F:
        vars(function)["cluster_rules"] = rules
        return function

    return mark


_CLUSTER_HELP: Final = "Address of any node [default: $LOGGOS_CLUSTER, or as `loggos context` shows]"
_CLUSTER_FLAG: Final = typer.Option("--cluster", metavar=ADDRESSES, parser=_parse_cluster, show_default=False, help=_CLUSTER_HELP)
ClusterOption = Annotated[ClusterChoice, _CLUSTER_FLAG]
ProfileOption = Annotated[
    Path | None,
    typer.Option(
        "--profile",
        envvar=PROFILE_VARIABLE,
        metavar="FILE",
        help=PROFILE_HELP,
        is_eager=True,
        parser=Path,  # without checks, for which Typer would import pydantic
        callback=_note_profile,
    ),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON")]
YesOption = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation")]


def _convert_simple(parameter: Any, value: Any) -> Any:
    """Convert a valid value of a simple type. Raises ValueError for any other, which Typer must convert or reject."""
    declared = parameter.type_descriptor
    info = declared.parameter_info
    are_words = declared.annotation == list[str] and info.parser is None and isinstance(value, tuple | list)
    if are_words and (value or not parameter.required):
        return list(value)
    if value is None and not parameter.required:
        return None
    if value is None or parameter.multiple or parameter.nargs != 1:
        raise ValueError(value)
    if info.parser is not None:
        return info.parser(value)
    if type(value) is declared.annotation is str:
        return value
    takes_any_path = declared.annotation is Path and info.file_okay and info.dir_okay and not (info.writable or info.resolve_path)
    if takes_any_path and os.access(value, os.R_OK):
        return Path(value)
    if declared.annotation is int and re.fullmatch("[0-9]+", str(value)):
        number = int(value)
        if (info.min is None or number >= info.min) and (info.max is None or number <= info.max):
            return number
    raise ValueError(value)


def _process_value(parameter: Any, ctx: Any, value: Any) -> Any:
    """Return the value of an argument or option, if possible without Typer's conversion.

    Typer imports pydantic for its first conversion, which would take a third of a short command's time.
    """
    try:
        value = _convert_simple(parameter, value)
    except ValueError:
        return super(type(parameter), parameter).process_value(ctx, value)
    return parameter.callback(ctx, parameter, value) if parameter.callback else value


class _Argument(TyperArgument):
    """An argument that help shows as NAME, [NAME] or NAME..., where Typer would show `{name}` and its Python type."""

    process_value = _process_value

    def get_usage_pieces(self, ctx: Any) -> list[str]:
        """Return the argument's spelling in the usage line."""
        name = f"{self.metavar}{'...' if self.nargs != 1 else ''}"
        return [name if self.required else f"[{name}]"]

    def display_type_rich(self, ctx: Any) -> None:
        """Leave the argument's type out of the help."""


class _Option(TyperOption):
    """An option whose value help shows as N, NUMBER, PATH or TEXT, where Typer would show its Python type."""

    process_value = _process_value

    def display_type_rich(self, ctx: Any) -> str | None:
        """Return the placeholder for the option's value, or None for a flag."""
        if self.is_flag:
            return None
        shown = super().display_type_rich(ctx)
        python_type = re.match(r"<(?:list\[)?(int|float|path|str)\b", shown or "", re.IGNORECASE)
        return _PLACEHOLDERS[python_type[1].lower()] if python_type else shown


def _with_plain_placeholders(parameters: list[Any]) -> list[Any]:
    """Make these Typer parameters appear in help as PATH or N, not as Python types. Typer has no setting for that."""
    for parameter in parameters:
        if isinstance(parameter, TyperArgument):
            parameter.__class__ = _Argument
            parameter.metavar = parameter.metavar or str(parameter.name).upper()
        elif isinstance(parameter, TyperOption):
            parameter.__class__ = _Option
    return parameters


def _with_profile(profile: ProfileOption = None) -> None:
    """Declares --profile, so that Typer builds the option."""


def _profile_option() -> Any:
    """Return a --profile option to add to a command. The command's function receives it as a part of its cluster."""
    app = typer.Typer(add_completion=False)
    app.command()(_with_profile)
    (option,) = typer.main.get_command(app).params
    option.expose_value = False
    return option


class _Command(TyperCommand):
    """A command whose help shows placeholders such as PATH and N instead of Python types."""

    def get_params(self, ctx: Any) -> list[Any]:
        """Return the command's arguments and options, including --help. A command that takes an address also takes --profile."""
        flags = {flag: parameter for parameter in self.params for flag in parameter.opts}
        if "--cluster" in flags and flags["--cluster"].metavar == ADDRESSES and "--profile" not in flags:
            self.params.append(_profile_option())
        return _with_plain_placeholders(super().get_params(ctx))

    def invoke(self, ctx: Any) -> Any:
        """Run the command. If it takes a cluster's address, the resolver first chooses that."""
        if not any(each.name == "cluster" and each.metavar == ADDRESSES for each in self.params):
            return super().invoke(ctx)
        with cluster_of_command(ctx, ctx.meta[PROFILE_VARIABLE]):
            return super().invoke(ctx)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Write the help, as plain text if the terminal is so narrow that Typer's table would cut words."""
        if self.rich_markup_mode is not None:
            from rich.console import Console

            if _table_width(self.get_params(ctx), ctx) > Console().width:
                self.rich_markup_mode = None
        super().format_help(ctx, formatter)


def _table_width(parameters: Sequence[Any], ctx: Any) -> int:
    """Return how many columns Typer's table of these parameters needs so that Rich, which narrows the widest cells, cuts none."""
    shown = [each for each in parameters if not each.hidden]
    options = [each for each in shown if isinstance(each, TyperOption)]
    cells = [(",".join(each.opts), ",".join(each.secondary_opts), each.display_type_rich(ctx) or "") for each in options]
    columns = [max(map(len, column)) for column in zip(*cells, strict=True)]
    words = [len(word) for each in shown for word in (each.help or "").split()]
    return sum(columns) + max([_HELP_COLUMNS_MIN, *columns, *words]) + _TABLE_MARGIN_COLUMNS


class CommandGroup(TyperGroup):
    """A group of commands whose help lists them under headings, with uncut summaries, also when it is plain text."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        for command in self.commands.values():
            if isinstance(command, TyperCommand):  # it may have a class of its own, whose behaviour must stay
                command.__class__ = type("Command", (_Command, type(command)), {})

    def get_params(self, ctx: Any) -> list[Any]:
        """Return the group's own options, including --help."""
        return _with_plain_placeholders(super().get_params(ctx))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the words before the command's name. An option that only commands take is a usage error with a hint."""
        flag = args[0].partition("=")[0] if args else ""
        if flag in ("--profile", "--cluster") and not ctx.resilient_parsing:
            ctx.fail(f"{flag} goes after the command: move it to the end of the command line")
        return super().parse_args(ctx, args)

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """Write the list of commands into plain-text help, with one section for each heading (Typer's `rich_help_panel`)."""
        panels: dict[str, list[tuple[str, str]]] = {}
        for name in self.list_commands(ctx):
            command = self.commands[name]
            if not command.hidden:
                panel = getattr(command, "rich_help_panel", None)
                summary = command.short_help or inspect.cleandoc(command.help or "").partition("\n\n")[0]
                panels.setdefault(panel if isinstance(panel, str) else "Commands", []).append((name, " ".join(summary.split())))
        for title, rows in panels.items():
            with formatter.section(title):
                formatter.write_dl(rows)


class OptionGroup:
    """The base of a dataclass whose fields are options that several commands share. A command takes it as its first parameter."""


class Application(typer.Typer):
    """A Typer application whose commands may take an `OptionGroup`."""

    def command[F: Callable[..., Any]](self, *names: Any, **settings: Any) -> Callable[[F], F]:
        """Return the decorator that adds a command. It leaves the function as it is."""
        register = super().command(*names, **settings)

        def add(function: F) -> F:
            register(_with_flat_options(function))
            return function

        return add


def _with_flat_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a command's function with one parameter for each field of its option group, which is the form that Typer reads."""
    group = function.__globals__.get(str(next(iter(function.__annotations__.values()), "")))
    if not (isinstance(group, type) and issubclass(group, OptionGroup)):
        return function
    _, *own = inspect.signature(function, eval_str=True).parameters.values()
    types = get_type_hints(group, include_extras=True)
    shared = [each.replace(annotation=types[name]) for name, each in inspect.signature(group).parameters.items()]

    @wraps(function)
    def command(**values: Any) -> Any:
        options = group(*[values.pop(each.name) for each in shared])
        return function(options, **values)

    parameters = sorted(own + shared, key=lambda each: each.name == "as_json")  # help lists --json last
    vars(command)["__signature__"] = inspect.Signature(parameters)
    command.__annotations__ = {each.name: each.annotation for each in parameters}
    return command


def command_group(help: str, cls: type[CommandGroup] = CommandGroup) -> typer.Typer:
    """Return a Typer application without commands yet, for a group of subcommands such as `loggos topic`."""
    return Application(cls=cls, help=help, no_args_is_help=True, add_completion=False, pretty_exceptions_enable=False)


def choice_option(choices: Sequence[str], help: str) -> Any:
    """Return an option whose value, or each of whose values, must be one of `choices`."""

    def check(value: Any) -> Any:
        for each in [value] if isinstance(value, str) else value or ():
            if each not in choices:
                raise typer.BadParameter(f"invalid choice {each!r}: choose from {', '.join(choices)}")
        return value

    return typer.Option(
        metavar="NAME", help=f"{help}. One of: {', '.join(choices)}", callback=check, autocompletion=lambda: choices
    )


def consensus_option(default: str) -> Any:
    """Return the option --consensus. `default` says which engine is used without it."""
    option = choice_option(ENGINE_NAMES, "Consensus engine")
    option.help += f" [default: {default}]"
    return option


def narrowed(group: typer.Typer, words: Sequence[str]) -> typer.Typer:
    """Return a copy of a command group with only the command that the first of `words` names, or the group if it names none.

    Typer builds the options of every command before it parses anything, which would slow down each start.
    """
    name = words[0].lstrip("-") if words else ""  # Hadoop's spelling is `fs -ls`
    chosen = [each for each in group.registered_commands if (each.name or getattr(each.callback, "__name__", "")) == name]
    if not chosen:
        return group
    smaller = copy.copy(group)
    smaller.registered_commands = chosen
    smaller.registered_groups = []
    return smaller


def use_terminal_style(app: typer.Typer) -> None:
    """Draw help and usage errors in boxes on a terminal, and as plain text elsewhere."""
    is_terminal = sys.stdout.isatty() and sys.stderr.isatty()
    app.rich_markup_mode = "markdown" if is_terminal else None  # Rich's own markup would swallow "[default: …]"


def run_command(app: typer.Typer, words: Sequence[str], program: str) -> int:
    """Run a command line in this process and return its exit code. A LoggosError is left to the caller."""
    use_terminal_style(app)
    is_group = len(app.registered_commands) > 1
    command = typer.main.get_group(narrowed(app, words)) if is_group else typer.main.get_command(app)
    if not is_group:
        command.__class__ = _Command
    try:
        command.main(list(words), program)
    except SystemExit as end:
        return int(end.code or 0)
    return 0
