"""The `loggos fs` command group, the decorator that adds a command to it, and the translation of `hdfs dfs` command lines."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterable
from typing import Annotated, Any, Final

import typer

from loggos.cli.cluster_choice import NO_CHOICE, ClusterChoice
from loggos.cli.framework import ClusterOption, CommandGroup, JsonOption, cluster_rules, command_group
from loggos.cli.fs.shell import FsShell
from loggos.cli.probe import require_cluster, require_service
from loggos.client.errors import ConnectError
from loggos.client.resolver.target import Source

Paths = Annotated[list[str], typer.Argument(metavar="PATH", help="Paths or glob patterns")]
Recursive = Annotated[bool, typer.Option("-R", help="Include everything below directories")]

_HADOOP_ALIASES: Final = {
    "lsr": "ls -R",
    "createSnapshot": "snapshot create",
    "deleteSnapshot": "snapshot rm",
    "renameSnapshot": "snapshot rename",
}


def _command_first(words: list[str]) -> list[str]:
    """Move the options that precede the command's name to the end of the command line.

    For `put`, Hadoop's `-D dfs.replication` and `-D dfs.blocksize` become options. All other -D settings are dropped.
    """
    if words[2:] and words[0] in ("--cluster", "--profile") and words[2] != words[0]:
        return [*_command_first(words[2:]), *words[:2]]
    if not words or not words[0].startswith("-D"):
        return words
    setting, *rest = (words[1:] or [""]) if words[0] == "-D" else [words[0][2:], *words[1:]]
    rest = _command_first(rest)
    is_put = bool(rest) and rest[0].lstrip("-") in ("put", "copyFromLocal")
    is_supported = is_put and setting.startswith(("dfs.replication=", "dfs.blocksize="))
    return [*rest, setting.replace("dfs.", "--")] if is_supported else rest


def normalize(words: list[str]) -> list[str]:
    """Translate a command line of `hdfs dfs`, such as `-D dfs.replication=1 -put a b`, into one for Typer."""
    words = _command_first(words)
    first = words[0].lstrip("-") if words else "help"
    if first in ("help", "h"):
        return ["--help"]
    name, *rest = [*_HADOOP_ALIASES.get(first, first).split(" "), *words[1:]]
    if name == "chmod":  # here -w is a mode, not a flag
        rest = [f"a{word}" if re.fullmatch("-[rwxXt]+", word) else word for word in rest]
    return [name, *rest]


class _FsGroup(CommandGroup):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        is_completing_command = ctx.resilient_parsing and not args
        return super().parse_args(ctx, args if is_completing_command else normalize(args))


fs_app = command_group(
    "Manage files, with the commands and flags of `hdfs dfs`. Its spellings, such as `-ls`, work too.\n\n"
    "Relative paths start at /user/NAME. Quote glob patterns. A command continues after a path fails, and then exits with 1.",
    _FsGroup,
)


def _cluster_in_urls(arguments: Iterable[object]) -> str:
    """Return the cluster address of the first loggos://HOST:PORT/… URL among a command's arguments, or "" if there is none."""
    words = [word for value in arguments for word in (value if isinstance(value, list) else [value])]
    hosts = [word.split("/")[2] for word in words if isinstance(word, str) and word.startswith("loggos://")]
    return next(filter(None, hosts), "")


def fs_command(
    name: str, panel: str, *, alias: str = "", has_json: bool = False, takes_urls: bool = False
) -> Callable[[Callable[..., None]], None]:
    """Return a decorator that makes a function a `loggos fs` command, listed in the help under the heading `panel`.

    The function's first parameter receives an FsShell, and the others are Typer arguments and options. Every command gets
    --cluster and --profile, and with `has_json` also --json. `alias` is a hidden second name from Hadoop. A command that
    `takes_urls` can address other file systems, so it decides itself whether it needs the cluster.
    """

    def register(function: Callable[..., None]) -> None:
        @cluster_rules("takes_urls")
        def command(context: typer.Context, cluster: ClusterChoice, as_json: bool = False, **arguments: Any) -> None:
            hosts = cluster.target.hosts
            if not takes_urls and cluster.source is not Source.ARGUMENT:
                hosts = _cluster_in_urls(arguments.values()) or hosts
            shell = FsShell(context.info_name or name, hosts, as_json, cluster.profile_path)
            is_probed = not takes_urls and shell.fs.profile is None  # A secured node answers no plain probe.
            if is_probed:
                require_cluster(shell.fs.cluster, None)
            try:
                with shell.reporting_errors(""):
                    function(shell, **arguments)
            except ConnectError:
                if is_probed:
                    require_service(shell.fs.cluster, None, "webhdfs")
                raise
            raise typer.Exit(shell.exit_code)

        keyword = inspect.Parameter.KEYWORD_ONLY
        _, *own = inspect.signature(function, eval_str=True).parameters.values()
        shared = [inspect.Parameter("context", keyword, annotation=typer.Context)]
        shared += [inspect.Parameter("cluster", keyword, default=NO_CHOICE, annotation=ClusterOption)]
        shared += [inspect.Parameter("as_json", keyword, default=False, annotation=JsonOption)] if has_json else []
        command.__signature__ = inspect.Signature([*own, *shared])  # type: ignore[attr-defined]
        # Typer reads both the signature and the annotations, and its versions differ in which one wins.
        command.__annotations__ = {parameter.name: parameter.annotation for parameter in (*own, *shared)}
        command.__doc__ = function.__doc__
        fs_app.command(name, rich_help_panel=panel)(command)
        if alias:
            fs_app.command(alias, hidden=True)(command)

    return register
