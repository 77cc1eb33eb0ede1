"""Collects the marks by which the cluster recognises the project of a fleet file (fleet/rules/projects.py)."""

from __future__ import annotations

import hashlib
import json
import os
import re
import socket
import subprocess
import tomllib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from loggos.base.errors import InputError
from loggos.fleet.code.archive import Member
from loggos.fleet.code.folder import list_folder
from loggos.fleet.fleet_file.reader import FleetFile
from loggos.fleet.managed.registry import BUILT_IN
from loggos.fleet.rules.projects import Mark
from loggos.fleet.state.applications import Project

MARKS_MAX: Final = 32  # of one kind; all kinds together stay within PROJECT_BYTES_MAX
LABEL_CHARS_MAX: Final = 150
SAMPLED_BYTES_MAX: Final = 1 << 20  # of a file
GIT_TIMEOUT_S: Final = 10
# Unrelated projects share these, so they are no evidence.
_USUAL_NAME: Final = re.compile(r"(?i)api|app|application|backend|code|deploy|frontend|project|server|service|src|web|worker|www")
_USUAL_FILE: Final = re.compile(
    r"(?i)(.*/)?(\.|procfile|dockerfile|makefile|pipfile|licen[cs]e|readme|requirements|runtime\.txt|manage\.py).*|.*\.(lock|toml)"
)
_REMOTE: Final = re.compile(r"(?:\w+://)?(?:[^/]*@)?([\w.-]+)(?::\d+/|[:/])/?(.+?)(?:\.git)?/?")


def project_of(file: FleetFile) -> Project:
    """Return the identity of a fleet file's folder, which its environments share. What cannot be read is no evidence."""
    file = file.base or file
    folder = file.path.parent.resolve()
    location = f"{socket.gethostname()}:{folder}"
    name = _package_name(folder)
    name = "" if _USUAL_NAME.fullmatch(name) else name
    sample = _sample(file)
    marks: dict[Mark, Iterable[str]] = {
        **_repository(folder),
        Mark.NAME: [name],
        Mark.LOCATION: [location],
        Mark.ROUTE: [route.lower() for spec in file.specs for route in spec.routes if route != "*"],
        Mark.FOLDER: [folder_name(folder)],
        Mark.FILE: [file.path.name],
        Mark.LAYOUT: [os.path.relpath(member.source, folder) for member in sample],
        Mark.CONTENT: _contents(file, sample),
    }
    digests = {kind.value: tuple(sorted(map(_digest, set(values) - {""}))[:MARKS_MAX]) for kind, values in marks.items()}
    label = "".join(filter(str.isprintable, f"{name or folder_name(folder)} ({location})"))[:LABEL_CHARS_MAX]
    return Project(label, tuple(sorted((kind, values) for kind, values in digests.items() if values)))


def folder_name(folder: Path) -> str:
    """Return the name of an absolute folder, after its parent's if many projects have such a folder: "shop-backend"."""
    return f"{folder_name(folder.parent)}-{folder.name}".lstrip("-") if _USUAL_NAME.fullmatch(folder.name) else folder.name


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:12]


def _git(folder: Path, *words: str) -> str:
    try:
        command = ["git", "-C", str(folder), *words]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=True, timeout=GIT_TIMEOUT_S)
    except (OSError, subprocess.SubprocessError):
        return ""
    return done.stdout.decode(errors="replace").strip()


def _repository(folder: Path) -> dict[Mark, list[str]]:
    is_shallow, _, within = _git(folder, "rev-parse", "--is-shallow-repository", "--show-prefix").partition("\n")
    if not is_shallow or not _git(folder, "ls-files"):  # an untracked folder only happens to be inside a repository
        return {}
    roots = _git(folder, "rev-list", "--max-parents=0", "HEAD").split() if is_shallow == "false" else []
    url = _git(folder, "config", "remote.origin.url")
    remote = _REMOTE.fullmatch(url) if ":" in url and not url.startswith("file:") else None
    return {
        Mark.HISTORY: [f"{root} {within}" for root in roots],
        Mark.REMOTE: [f"{remote[1].lower()}/{remote[2].lower()} {within}"] if remote else [],
    }


def _package_name(folder: Path) -> str:
    with suppress(OSError, ValueError, LookupError, TypeError):
        settings = tomllib.loads((folder / "pyproject.toml").read_text("utf-8-sig"))
        return str((settings.get("project") or settings["tool"]["poetry"])["name"])
    with suppress(OSError, ValueError, LookupError, TypeError):
        return str(json.loads((folder / "package.json").read_bytes())["name"])
    return ""


def _contents(file: FleetFile, sample: list[Member]) -> Iterator[str]:
    for spec in file.specs:
        source = file.sources[spec.name]
        if (source.folder is None or not sample) and spec.name not in BUILT_IN:
            yield f"{spec.name} {spec.command} {file.sections[spec.name].values.get('image')}"
    for member in sample:
        with suppress(OSError):
            yield f"{member.name} {hashlib.sha256(member.source.read_bytes()).hexdigest()}"


def _sample(file: FleetFile) -> list[Member]:
    sample = []
    for folder in {source.folder.resolve() for source in file.sources.values() if source.folder}:
        with suppress(OSError, InputError):  # the upload reports it
            members = [each for each in list_folder(folder) if 0 < each.size_bytes <= SAMPLED_BYTES_MAX and not each.link]
            own = [each for each in members if not _USUAL_FILE.fullmatch(each.name)]
            sample += sorted(own, key=lambda each: _digest(each.name))[:MARKS_MAX]
    return sample
