"""The Dockerfile and the .dockerignore of a folder. The image holds the files that `loggos fleet apply` would upload."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path, PurePosixPath

from loggos.fleet.code.folder import ALWAYS_IGNORED, list_folder
from loggos.fleet.code.requirements import read_requirements
from loggos.fleet.export.pods import USER_ID

_BASE = """\
FROM python:{python}-slim

# tini passes SIGTERM to all of a command's processes, as the fleet's runner does.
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
ENTRYPOINT ["tini", "-g", "--"]
"""


def dockerfile(folder: Path | None) -> str:
    """Return the Dockerfile for a folder, or for workloads without one. Raises InputError."""
    text = _BASE.format(python=f"{sys.version_info.major}.{sys.version_info.minor}", user=USER_ID)
    if folder is not None:
        text += "COPY --chown=app:app . .\n"
        requirements = read_requirements(folder)
        if requirements.packages:
            is_file = requirements.source.name == "requirements.txt"
            arguments = ["-r", "requirements.txt"] if is_file else ["--", *requirements.packages]
            text += f"RUN {json.dumps(['pip', 'install', '--no-cache-dir', *arguments])}\n"  # In this form, no shell reads it.
    return text + _END.format(user=USER_ID)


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
        lines += [f"*/**/{pattern.rstrip('/')}" for pattern in ALWAYS_IGNORED if not any(name.match(pattern) for name in names)]
        lines += [_pattern(str(path)) for path in sorted(skipped) if path.name not in ALWAYS_IGNORED]
    return "".join(f"{line}\n" for line in lines)


def _pattern(name: str) -> str:
    """Return a pattern that matches a path. A character that a line of the file cannot hold is matched by `?`."""
    escaped = re.sub(r"[\\*?\[\]]|^[!#]", r"\\\g<0>", name)
    return re.sub(r"^ | $", "?", "".join(letter if letter.isprintable() else "?" for letter in escaped))
