"""From the words of a command to its verb and its exit code: 1 if a path failed, 2 if the command is none."""

from __future__ import annotations

import re
import sys
from typing import Final

from loggos.cli.fs import (
    admin_commands,  # noqa: F401 (they bring the verbs)
)
from loggos.cli.fs.shell import VERBS, FsShell

_HADOOP_ALIASES: Final = {
    "lsr": "ls -R", "createSnapshot": "snapshot create", "deleteSnapshot": "snapshot rm", "renameSnapshot": "snapshot rename"
}  # fmt: skip


def _overview(program: str) -> str:
    about = {each.names[0]: " ".join((each.run.__doc__ or "").split()).partition(". ")[0].rstrip(".") for each in VERBS.values()}
    lines = [f"  {name:<13}{about[name].partition('; ')[0]}" for name in sorted(about)]
    ending = "Relative paths lie in /user/NAME. Put patterns into quotation marks."
    return "\n".join([f"usage: {program} VERB [--help] [--cluster HOST:PORT] …", "", *lines, "", ending])


def _verb_first(words: list[str]) -> list[str]:
    """Of Hadoop's settings, `put` takes two; the others mean nothing here."""
    if words[:1] == ["--cluster"] and words[2:] and words[2] != "--cluster":
        return [*_verb_first(words[2:]), *words[:2]]
    if not words or not words[0].startswith("-D"):
        return words
    setting, *rest = words[1:] or [""] if words[0] == "-D" else [words[0][2:], *words[1:]]
    rest = _verb_first(rest)
    is_taken = setting.startswith(("dfs.replication=", "dfs.blocksize=")) and rest and rest[0].lstrip("-") in VERBS["put"].names
    return [*rest, setting.replace("dfs.", "--")] if is_taken else rest


def main(words: list[str], program: str = "loggos fs") -> int:
    words = _verb_first(words)
    first = words[0].lstrip("-") if words else "help"
    name, *rest = [*_HADOOP_ALIASES.get(first, first).split(" "), *words[1:]]
    if name not in VERBS:
        is_asked = name in ("help", "h")
        print(
            ("" if is_asked else f"{name}: Unknown command\n") + _overview(program), file=sys.stdout if is_asked else sys.stderr
        )
        return 0 if is_asked else 255 if program.startswith("hadoop") else 2
    if name == "chmod":  # -w is a mode, and no flag
        rest = [f"a{word}" if re.fullmatch("-[rwxXt]+", word) else word for word in rest]
    args = VERBS[name].parser(f"{program} {name}").parse_intermixed_args(rest)
    named = [word.split("/")[2] for word in rest if word.startswith("loggos://") and name != "mirror"]
    shell = FsShell(name, args.cluster or next(filter(None, named), ""), getattr(args, "json", False))
    with shell.reporting_errors(""):
        VERBS[name].run(shell, args)
    return shell.exit_code
