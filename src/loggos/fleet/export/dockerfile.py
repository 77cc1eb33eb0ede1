"""The Dockerfile and the .dockerignore of a folder. The image holds the files that `loggos fleet apply` would upload."""

from __future__ import annotations

import json
import os
import re
import shlex
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath

from loggos.fleet.code.folder import ALWAYS_IGNORED, list_folder
from loggos.fleet.code.python_version import choose_python
from loggos.fleet.code.requirements import Packaging, Requirements, installs_itself, read_requirements
from loggos.fleet.code.secret_files import SECRET_NAMES
from loggos.fleet.export.pods import USER_ID

_BASE = """\
FROM python:{python}-slim

# tini passes SIGTERM to the command, and reaps the processes that it leaves behind.
RUN apt-get update && apt-get install -y --no-install-recommends tini && rm -rf /var/lib/apt/lists/*
RUN useradd --uid {user} --create-home app && install -d -o app -g app /app

# In the fleet, tasks use the node's Loggos. Here it comes from its wheel: build with `--build-context loggos=FOLDER`, or remove
# these two lines if the code does not use Loggos. In a clone of Loggos, `pip wheel --no-deps -w FOLDER .` builds the wheel.
COPY --from=loggos loggos-*.whl /tmp/
RUN pip install --no-cache-dir "$(echo /tmp/loggos-*.whl)[all]"

WORKDIR /app
"""
_END = """\
USER {user}
ENV LANG=C.UTF-8 PYTHONUNBUFFERED=1
ENTRYPOINT ["tini", "--"]
"""
_UV = ("pip", "install", "--no-cache-dir", "uv")
_INTO_IMAGE = ("env", "UV_NO_CACHE=1", "UV_PROJECT_ENVIRONMENT=/usr/local")
_EXPORTED = "/tmp/requirements.txt"
# The commands with which the tools write their locks as a requirements file.
_EXPORTERS = {
    "poetry.lock": f"uvx --with poetry-plugin-export poetry export --without-hashes -o {_EXPORTED}",
    "pdm.lock": f"uvx pdm export --prod --without-hashes -o {_EXPORTED}",
    "Pipfile.lock": f"uvx pipenv requirements > {_EXPORTED}",
    "Pipfile": f"uvx pipenv lock && uvx pipenv requirements > {_EXPORTED}",
}
_EXTRA_OPTIONS = {"poetry.lock": {"extra": "--extras", "group": "--with"}, "pdm.lock": {"extra": "--group", "group": "--group"}}

_LATER = (*ALWAYS_IGNORED, *SECRET_NAMES)  # These are also left out of the image if they appear after the export.


def dockerfile(folder: Path | None, packaging: Packaging, build: Sequence[str] = ()) -> str:
    """Return the Dockerfile for a folder, or for workloads without one. Raises InputError."""
    python = f"{sys.version_info.major}.{sys.version_info.minor}"
    lines = []
    if folder is not None:
        notes: list[str] = []
        is_off = packaging.requirements is None
        requirements = Requirements(folder) if is_off else read_requirements(folder.resolve(), packaging, notes.append)
        python = choose_python(requirements, packaging, python, notes.append).minor
        lines = ["COPY --chown=app:app . .", *(f"# {' '.join(note.split())}" for note in notes)]
        commands = list(_installation(requirements))
        if packaging.packages:
            commands.append(("pip", "install", "--no-cache-dir", *packaging.packages))
        lines += [f"RUN {json.dumps(command)}" for command in commands]  # In this form, no shell reads it.
    text = _BASE.format(python=python, user=USER_ID) + "".join(f"{line}\n" for line in lines) + _END.format(user=USER_ID)
    if build:
        text += "\n# In the fleet, the build command has the workload's secrets. Add those that it needs.\n"
        text += f"RUN {json.dumps(build)}\n"
    return text


def _installation(requirements: Requirements) -> Iterator[Sequence[str]]:
    """Yield the commands that install a folder's requirements into the image's Python."""
    if requirements.source is None:
        return
    kind = requirements.kind
    install = (*_INTO_IMAGE, "uv", "pip", "install", "--system")
    source = os.path.relpath(requirements.source, requirements.folder)
    extras = [extra.uv_option for extra in requirements.extras]
    yield _UV
    if kind == "uv.lock":
        yield (*_INTO_IMAGE, "uv", "sync", "--locked", "--no-dev", "--inexact", "--no-install-package=loggos", *extras)
        return
    if kind in _EXPORTERS:
        options = [shlex.quote(f"{_EXTRA_OPTIONS[kind][extra.kind]}={extra.name}") for extra in requirements.extras]
        yield (*_INTO_IMAGE, "sh", "-c", " ".join([_EXPORTERS[kind], *options]))
        yield (*install, "-r", _EXPORTED)
    else:
        yield (*install, "-r", source, *extras)
    if installs_itself(requirements):
        yield (*install, "--no-deps", "-e", ".")


def dockerignore(folder: Path | None, exported: Path) -> str:
    """Return a .dockerignore that admits only what would be uploaded, except the folder `exported`. Raises InputError.

    It names paths, because Docker reads the patterns of a .gitignore differently, and a mistake would publish a secret.
    """
    lines = ["# Everything is left out, except what is listed with a ! and not left out again below.", "*"]
    if folder is not None:
        root = folder.resolve()
        members = [each for each in list_folder(folder) if root == exported or not each.source.is_relative_to(exported)]
        names = {PurePosixPath(member.name) for member in members}
        parents = {parent for name in names for parent in name.parents[:-1]}
        skipped = {parent / child.name for parent in parents for child in (root / parent).iterdir()} - names - parents
        lines += [f"!{_pattern(name)}" for name in sorted({name.parts[0] for name in names})]
        lines += [f"*/**/{pattern.rstrip('/')}" for pattern in _LATER if not any(name.match(pattern) for name in names)]
        lines += [_pattern(str(path)) for path in sorted(skipped) if path.name not in ALWAYS_IGNORED]
    return "".join(f"{line}\n" for line in lines)


def _pattern(name: str) -> str:
    """Return a pattern that matches a path. A character that a line of the file cannot hold is matched by `?`."""
    escaped = re.sub(r"[\\*?\[\]]|^[!#]", r"\\\g<0>", name)
    return re.sub(r"^ | $", "?", "".join(letter if letter.isprintable() else "?" for letter in escaped))
