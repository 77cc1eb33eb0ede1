"""Collects all `loggos fs` commands, and provides the function through which `loggos hadoop fs` runs them."""

from __future__ import annotations

import sys

from loggos.cli.exit_codes import Situation
from loggos.cli.framework import run_command

# Importing a module registers its commands. The order is that of the help.
# isort: off
from loggos.cli.fs.app import fs_app, normalize
from loggos.cli.fs import read_commands, copy_commands, mirror_command, write_commands, admin_commands  # noqa: F401
# isort: on

__all__ = ["fs_app", "main"]


def main(words: list[str], program: str = "loggos fs") -> int:
    """Run a file command in this process, and return its exit code."""
    words = normalize(words)
    names = {"--help", *(command.name for command in fs_app.registered_commands)}
    if program.startswith("hadoop") and words[0] not in names:
        print(Situation.UNKNOWN_HADOOP_COMMAND.template.format(name=words[0]), file=sys.stderr)
        print(f"List the commands with `{program} -help`.", file=sys.stderr)
        return Situation.UNKNOWN_HADOOP_COMMAND.exit_code
    return run_command(fs_app, words, program)
