"""Creates a virtual environment that runs the Loggos of another commit, so that benchmarks can compare commits.

No package is installed. A .pth file points to that commit's source, and to the packages of the running interpreter.
"""

from __future__ import annotations

import shlex
import site
import venv
from pathlib import Path


def install(source: Path, folder: Path) -> Path:
    """Create or update the environment in `folder`, so that it imports Loggos from `source`. Return its interpreter.

    Setting PYTHONPATH would not be enough. It selects the code of a node, but not that of the workloads which the node starts,
    such as the process that supervises a database. Those import the Loggos that is installed for the node's interpreter.
    """
    if not folder.exists():
        venv.create(folder, symlinks=True)
    (packages,) = folder.glob("lib/*/site-packages")
    # Python executes the lines of a .pth file that begin with "import". `source` comes first, so it takes precedence.
    others = [f"import site; site.addsitedir({path!a})" for path in site.getsitepackages()]
    (packages / "loggos.pth").write_text("\n".join([str(source), *others]) + "\n")
    python = folder / "bin/python"
    # The cluster starts its HTTP proxy with the command `loggos`, so the environment needs that script too.
    command = folder / "bin/loggos"
    command.write_text(f'#!/bin/sh\nexec {shlex.quote(str(python))} -P -m loggos "$@"\n')
    command.chmod(0o755)
    return python
