"""Reads what a Dockerfile says about running its image (docs.docker.com/reference/dockerfile).

`loggos init` uses this to find a project's command, ports and variables, and to map paths in the image back to the project's
files, so that the project can run without Docker. Nothing is built or run. A *stage* is the image that one FROM begins.
"""

from __future__ import annotations

import copy
import json
import posixpath
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import takewhile
from pathlib import Path
from typing import Final

from loggos.deployment.init.project import Project

# $NAME, or ${NAME} with an optional default.
_VARIABLE: Final = re.compile(r"\$(?:(\w+)|\{(\w+)(?::?-([^{}]*))?\})")
# The start of a here-document, such as <<EOF. The group is its end mark.
_HERE_DOCUMENT: Final = re.compile(r"""(?<!<)<<-?["']?([A-Za-z_]\w*)""")
# A command that installs system packages. The group has its arguments.
_INSTALLS: Final = re.compile(r"\b(?:apt-get|apt|apk|dnf|yum)(?: +-\S+)* +(?:install|add)\b([^;&|]*)")
# The longest text after references are replaced. Without a limit, each line could double the length of a variable.
VALUE_CHARS_MAX: Final = 4_096


@dataclass(slots=True)
class Stage:
    """The image that one FROM begins. `entrypoint` and `command` are text for a shell."""

    file: str  # the path of the Dockerfile
    context: Path  # the folder from which it copies
    workdir: str = "/"
    entrypoint: str = ""
    command: str = ""
    is_command_inherited: bool = False  # The command comes from an earlier stage, so an ENTRYPOINT resets it.
    ignores_command: bool = False  # The ENTRYPOINT is in the shell form, with which Docker ignores CMD.
    variables: dict[str, str] = field(default_factory=dict)
    copies: list[tuple[str, str]] = field(default_factory=list)  # a path in the context, and where it is in the image
    ports: list[str] = field(default_factory=list)
    packages: list[str] = field(default_factory=list)  # of the operating system

    def source_of(self, path: str) -> Path | None:
        """Return the file or folder of the project that is copied to a path of the image, or None. The last COPY wins."""
        path = posixpath.normpath(posixpath.join(self.workdir, path))
        for source, target in reversed(self.copies):
            in_folder = posixpath.join(target, posixpath.basename(source))
            if path == in_folder and (self.context / source).is_file():
                return self.context / source
            if Path(path).is_relative_to(target):
                found = self.context / source / Path(path).relative_to(target)
                if found.exists():
                    return found
        return None

    def working_folders(self) -> Iterator[Path]:
        """Yield the project's folders that may be the working directory, such as src for `COPY src/app /code/app`."""
        for source, target in reversed(self.copies):
            if Path(self.workdir).is_relative_to(target):
                yield self.context / source / Path(self.workdir).relative_to(target)
            elif posixpath.dirname(target) == self.workdir:
                yield (self.context / source).parent


def read_dockerfile(project: Project, file: str = "Dockerfile", target: str = "", context: str = ".") -> Stage | None:
    """Return the stage `target`, or else the last. It is None if the file is missing, or has no such stage.

    `file` and the build `context` are relative to the project's folder.
    """
    stages: dict[str, Stage] = {}
    arguments: dict[str, str] = {}
    stage = None
    for instruction, text in _instructions(project.text(file)):
        values = arguments | (stage.variables if stage else {})
        if instruction == "ARG":
            arguments |= _assignments(text, values)
        elif instruction == "FROM":
            words = [word.lower() for word in _expanded(text, values).split() if not word.startswith("--")]
            base = words[0] if words else ""
            stage = copy.deepcopy(stages[base]) if base in stages else Stage(file, project.folder / context)
            stage.is_command_inherited = True
            name = words[-1] if len(words) > 1 else str(len(stages))  # FROM BASE AS NAME, or else the stage's number
            stages[name] = stage
        elif stage is not None:
            _apply(stage, instruction, text, values, stages)
    return stages.get(target.lower()) if target else stage


def _instructions(text: str) -> Iterator[tuple[str, str]]:
    """Yield each instruction's keyword and its arguments, in one line, with its continuation lines and here-documents."""
    written = [line.strip() for line in text.splitlines() if line.strip() and not line.lstrip().startswith("#")]
    whole_lines = set(written)
    lines = iter(written)
    for first in lines:
        parts = [first]
        while parts[-1].endswith("\\"):
            parts[-1] = parts[-1][:-1].rstrip()
            parts.append(next(lines, ""))
        instruction, *rest = " ".join(parts).split(None, 1) or [""]
        arguments = "".join(rest)
        for end in _HERE_DOCUMENT.findall(arguments):
            if end in whole_lines:
                document = takewhile(end.__ne__, lines)  # the lines up to its end mark
                arguments += "; " + "; ".join(document).replace("\\; ", " ")
        yield instruction.upper(), arguments


def _apply(stage: Stage, instruction: str, text: str, values: dict[str, str], stages: dict[str, Stage]) -> None:
    """Change a stage as one instruction does. `values` are the known variables, and `stages` those that have begun."""
    match instruction:
        case "WORKDIR":
            stage.workdir = posixpath.normpath(posixpath.join(stage.workdir, _expanded(text, values).strip("\"'")))
        case "ENTRYPOINT":
            stage.entrypoint = shell_text(_json_list(text) or text.removeprefix("[]"))
            stage.ignores_command = bool(stage.entrypoint) and not _json_list(text)
            if stage.is_command_inherited or stage.ignores_command:
                stage.command = ""
        case "CMD" if not stage.ignores_command:
            stage.command = shell_text(_json_list(text) or text.removeprefix("[]"))
            stage.is_command_inherited = False
        case "ENV":
            stage.variables |= _assignments(text, values)
        case "EXPOSE":
            stage.ports += re.findall(r"\b\d{2,5}\b", _expanded(text, values))
        case "COPY" | "ADD":
            _copy(stage, _expanded(text, values), stages)
        case "RUN":
            words = (word for listed in _INSTALLS.findall(text) for word in listed.split())
            stage.packages += [word.partition("=")[0] for word in words if re.match(r"[a-z]", word)]


def _copy(stage: Stage, text: str, stages: dict[str, Stage]) -> None:
    """Record where a COPY or an ADD puts the project's files, also if it takes them from an earlier stage."""
    other = re.search(r"--from=(\S+)", text)
    paths = re.sub(r"--\S+\s+", "", text)
    words = _json_list(paths) or [word.strip("\"'") for word in paths.split()]
    for source in map(posixpath.normpath, words[:-1]):
        target = posixpath.normpath(posixpath.join(stage.workdir, words[-1]))
        if other is None:
            if ".." not in source.split("/"):
                stage.copies.append((source.lstrip("/") or ".", target))
        elif builder := stages.get(other[1].lower()):
            original = builder.source_of(posixpath.join("/", source))
            if original:
                stage.copies.append((original.relative_to(stage.context).as_posix(), target))


def shell_text(command: str | list[str]) -> str:
    """Return a command, given as text or as a list of words, as one line for a shell.

    A leading `sh -c`, `bash -c`, tini or dumb-init is removed.
    """
    if isinstance(command, str):
        with suppress(ValueError):
            if re.match(r"\s*(\S*/)?(ba)?sh +-\w*c ", command):
                return shell_text(shlex.split(command))
        return " ".join(command.split())
    if command and posixpath.basename(command[0]) in ("tini", "dumb-init"):
        return shell_text(command[command.index("--") + 1 :] if "--" in command else command[1:])
    if len(command) == 3 and posixpath.basename(command[0]) in ("sh", "bash") and re.fullmatch(r"-\w*c", command[1]):
        # Join the script's lines: a break before or after `&&`, or after a backslash, becomes a space, and any other becomes ";".
        return re.sub(r"\s*\\?\n\s*(?=&&)|(?<=&&)\s*\\?\n\s*|\s*\\\n\s*", " ", command[2].strip()).replace("\n", "; ")
    return shlex.join(command)


def _json_list(text: str) -> list[str]:
    """Return the words of an instruction in the exec form, which is a JSON list, or [] if it is in the shell form."""
    with suppress(ValueError, RecursionError):
        words = json.loads(text)
        if isinstance(words, list):
            return list(map(str, words))
    return []


def _assignments(text: str, values: dict[str, str]) -> dict[str, str]:
    """Return the variables of an ENV or an ARG, in the form `NAME=VALUE ...` or in the legacy form `NAME VALUE`."""
    name, _, rest = text.partition(" ")
    if rest and "=" not in name:
        return {name: _expanded(rest.strip().strip('"'), values)}
    try:
        pairs = [word.partition("=") for word in shlex.split(text)]
    except ValueError:
        return {}
    return {name: _expanded(value, values) for name, sign, value in pairs if sign}


def _expanded(text: str, values: dict[str, str]) -> str:
    """Return a text with each $NAME replaced by its entry in `values`, or by its default. Unknown references stay as they are."""

    def value(reference: re.Match[str]) -> str:
        plain_name, braced_name, default = reference.groups()
        return values.get(plain_name or braced_name) or default or reference[0]

    return _VARIABLE.sub(value, text)[:VALUE_CHARS_MAX]
