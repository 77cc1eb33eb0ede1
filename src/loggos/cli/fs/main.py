"""From the words of a command to its verb and its exit code: 1 if a path failed, 2 if the command is none."""

from __future__ import annotations

import sys
from typing import Final

from loggos.cli.fs import changing, copying, looking, operating  # noqa: F401 (they bring the verbs)
from loggos.cli.fs.shell import VERBS, Shell

_SPELLED: Final = {
    "lsr": "ls -R", "createSnapshot": "snapshot create", "deleteSnapshot": "snapshot rm", "renameSnapshot": "snapshot rename"
}  # fmt: skip


def _overview(program: str) -> str:
    about = {each.names[0]: " ".join((each.run.__doc__ or "").split()).partition(". ")[0].rstrip(".") for each in VERBS.values()}
    lines = [f"  {name:<13}{about[name].partition('; ')[0]}" for name in sorted(about)]
    ending = "Relative paths lie in /user/NAME. Put patterns into quotation marks."
    return "\n".join([f"usage: {program} VERB [--help] [--cluster HOST:PORT] …", "", *lines, "", ending])


def main(words: list[str], program: str = "loggos fs") -> int:
    if words[:1] == ["--cluster"]:
        words = words[2:] + words[:2]
    first = words[0].lstrip("-") if words else "help"
    name, *rest = [*_SPELLED.get(first, first).split(" "), *words[1:]]
    if name not in VERBS:
        is_asked = name in ("help", "h")
        print(
            ("" if is_asked else f"there is no verb {name!r}\n") + _overview(program), file=sys.stdout if is_asked else sys.stderr
        )
        return 0 if is_asked else 2
    given = VERBS[name].parser(f"{program} {name}").parse_intermixed_args(rest)
    named = [word.split("/")[2] for word in rest if word.startswith("loggos://") and name != "mirror"]
    shell = Shell(name, given.cluster or next(filter(None, named), ""), getattr(given, "json", False))
    with shell.trying(""):
        VERBS[name].run(shell, given)
    return shell.code
