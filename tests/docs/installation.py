"""Environments that have only what a page says to install.

Their packages are links into the environment that runs the tests, so they need no download and no compilation. The module
imports nothing of Loggos or its tests, because a guest runs it as a script: `installation.py ENVIRONMENT REQUIREMENT…`.
"""

import re
import sys
import sysconfig
import venv
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

PACKAGES = Path(sysconfig.get_path("purelib"))


def named_in(text):
    """Return the extras of Loggos that a text names, and the other packages of its `pip install` commands."""
    extras = [f"loggos[{names}]" for names in re.findall(r"loggos\[([a-z,]+)\]", text)]
    others = " ".join(re.findall(r"`pip install ([a-z][\w -]*)`", text))
    return extras + others.split()


def _applicable(requirements, extra):
    return [each for each in map(Requirement, requirements) if not each.marker or each.marker.evaluate({"extra": extra})]


def needed_by(requirements):
    """Return the installed distributions that an installer would choose for the requirements, directly or indirectly."""
    found = {}
    visited = set()
    waiting = _applicable(requirements, "")
    while waiting:
        requirement = waiting.pop()
        (distribution,) = metadata.distributions(name=requirement.name, path=[str(PACKAGES)])
        found[distribution.name] = distribution
        for extra in {"", *requirement.extras}:
            if (distribution.name, extra) not in visited:
                visited.add((distribution.name, extra))
                waiting += _applicable(distribution.requires or (), extra)
    return found


def _outermost(file):
    """Return the file's package, or else the file. A namespace package does not count, because distributions share it."""
    for folder in reversed(file.parents[:-1]):
        if folder.suffix == ".dist-info" or (PACKAGES / folder / "__init__.py").exists():
            return folder
    return file


def _add_program(source, environment):
    """Add a command to an environment. A script gets that environment's interpreter."""
    target = environment / "bin" / source.name
    with source.open("rb") as program:
        is_script = program.read(2) == b"#!"
    if is_script:
        target.write_text(f"#!{environment}/bin/python\n{source.read_text('utf-8')}", "utf-8")
        target.chmod(0o755)
    else:
        target.symlink_to(source)


def link(environment, distributions):
    """Add those of the distributions that a virtual environment lacks."""
    (packages,) = environment.glob("lib/python*/site-packages")
    for distribution in distributions:
        if any(metadata.distributions(name=distribution.name, path=[str(packages)])):
            continue
        files = [file for file in distribution.files if file.suffix != ".pyc"]
        for name in {_outermost(file) for file in files if file.parts[0] != ".."}:
            (packages / name).parent.mkdir(parents=True, exist_ok=True)
            (packages / name).symlink_to(PACKAGES / name)
        for file in files:
            if file.parts[:-1] == ("..", "..", "..", "bin"):
                _add_program((PACKAGES / file).resolve(), environment)


def install(environment, *requirements):
    """Add packages to a virtual environment, which is created if it does not exist. Return its interpreter."""
    if not environment.exists():
        venv.create(environment, symlinks=True)
    link(environment, needed_by(requirements).values())
    return environment / "bin/python"


if __name__ == "__main__":
    install(Path(sys.argv[1]), *sys.argv[2:])
