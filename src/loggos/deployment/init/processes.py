"""A process that a project declares for another platform, and the translation of its command to run without Docker.

`loggos init` uses this while it writes a project's *fleet file*, which tells Loggos what to run. Loggos prefers to run a project
from its uploaded folder. So a command that is written for a *stage*, an image that the project's Dockerfile builds, must have the
image's paths replaced by paths in that folder.
"""

from __future__ import annotations

import os
import re
import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from loggos.deployment.init.dockerfile import Stage
from loggos.deployment.init.project import Project
from loggos.fleet.code.requirements import application_source

# Commands that start a development server, a file watcher or a debugger.
_FOR_DEVELOPMENT: Final = re.compile(r"\brunserver|\bflask\b.* run\b|\s(dev|--debug)(?!\S)|\b(nodemon|watchmedo|debugpy)\b")
# The options with which a server reloads changed code, such as --reload and --reload-dir.
_RELOADS: Final = re.compile(r" --reload(-\w+[ =]\S+)?(?!\S)")
_NODE_PROGRAMS: Final = ("node", "npm", "npx", "yarn", "pnpm")
# A file or module that a command names. The group `file` matches `manage.py`, `dotted` matches the module in `shop.wsgi` or
# `shop:app`, and `named` matches the module after `-m`, `-A` or `--app`.
_TARGET: Final = re.compile(
    r"""(?<![^\s'"=])(?:(?P<file>[\w./-]+\.py)|(?P<dotted>[A-Za-z_]\w*(?:\.\w+)+|[A-Za-z_]\w*(?=:[A-Za-z_])))(?![\w/.-])"""
    r"""|(?<!\S)(?:-m|-A|--app)[ =](?P<named>[A-Za-z_][\w.]*)"""
)


@dataclass(frozen=True, slots=True)
class Process:
    """A process that a file of the project declares.

    `name` is the one that it would have in the fleet file, and `origin` says where it is declared, as a sentence's subject.
    With a `stage`, which is an image of the project's Dockerfile, `command` is written for that image. A process with a `reason`
    is left out, and so is one of an `image` that the project does not build.
    """

    name: str
    origin: str
    file: str
    command: str = ""
    stage: Stage | None = None
    reason: str = ""
    image: str = ""
    data_folders: tuple[str, ...] = ()  # in its container, on named volumes


class UntranslatableError(Exception):
    """A command cannot run from the project's folder. The message is the reason, as a clause about it."""


def without_image(command: str, stage: Stage, project: Project) -> str:
    """Return a command of an image as it runs from the project's folder. Raises UntranslatableError."""
    if not command:
        raise UntranslatableError("its command is that of the base image")
    if script := script_of(command, stage):
        raise UntranslatableError(f"it runs {os.path.relpath(script, project.folder)}, which is written for the image")
    if _FOR_DEVELOPMENT.search(command):
        raise UntranslatableError(f"`{command}` is meant for development")
    command = _RELOADS.sub("", command)
    # Drop the folder of a program, such as /opt/venv/bin/, so that the program is found on the PATH.
    command = re.sub(r"(?<!\S)/\S*/bin/(?=\w)", "", command)
    if project.language == "node" and command.split()[0] in _NODE_PROGRAMS:
        return _with_own_paths(command, stage, project.folder)
    if project.language != "python" or not application_source(project.folder.resolve()):
        raise UntranslatableError(f"only the image has what `{command}` needs")
    # Try each folder that may correspond to the image's working directory, until the command names something that is there.
    folders = [folder for folder in stage.working_folders() if folder.resolve().is_relative_to(project.folder.resolve())]
    for folder in (*folders, project.folder):
        local = _with_own_paths(command, stage, folder)
        if _names_something_in(folder, local) or not set(local.split()).isdisjoint(project.scripts):
            path = os.path.relpath(folder, project.folder)
            return local if path == "." else f"cd {shlex.quote(path)} && {local}"
    raise UntranslatableError(f"`{command}` names no module or script of the project")


def script_of(command: str, stage: Stage) -> Path | None:
    """Return the first of the project's shell scripts that any step of an image's command runs, or None."""
    # Take the program of each step, after any `exec`, `sh` or `bash`.
    for word in re.findall(r"(?:^|[;&|] *)(?:exec +)?(?:(?:\S*/)?(?:ba)?sh +)?([\w./-]+)", command):
        places = [word] if "/" in word else [word, f"/usr/local/bin/{word}", f"/usr/bin/{word}"]
        for source in filter(None, map(stage.source_of, places)):
            if source.is_file() and source.suffix in ("", ".sh", ".bash"):
                return source
    return None


def _with_own_paths(command: str, stage: Stage, folder: Path) -> str:
    """Replace the image's paths of the project's files by paths from `folder`."""

    def own_path(found: re.Match[str]) -> str:
        source = stage.source_of(found[0])
        return shlex.quote(os.path.relpath(source, folder)) if source else found[0]

    return re.sub(r"(?<![^\s=])/[\w.-][\w./-]*", own_path, command)


def _names_something_in(folder: Path, command: str) -> bool:
    """Return whether a command names a file or module of a folder, which may have its package in src."""
    entered = re.search(r"(?:\bcd|--chdir|--app-dir)[ =]([\w./-]+)", command)
    for root in (folder, folder / "src", folder / (entered[1] if entered else ".")):
        for target in _TARGET.finditer(command):
            if target["file"]:
                is_added_src = root.name == "src" and folder.name != "src"  # Python finds modules there, but not a script
                paths = [] if is_added_src else [target["file"]]
            else:
                package = (target["dotted"] or target["named"] or "").partition(".")[0]
                paths = [f"{package}.py", package]
            if any(os.path.exists(root / path) for path in paths):
                return True
    return False
