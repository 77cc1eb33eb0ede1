"""Makes another commit's source the installed Loggos of an interpreter, without installing any package again."""

from __future__ import annotations

import shlex
import site
import venv
from pathlib import Path


def install(source: Path, folder: Path) -> Path:
    """Create or upgrade an environment that has the Loggos in `source` and this one's other packages. Return its interpreter.

    PYTHONPATH selects the code of a node, but not that of its tasks, such as a database's launcher. They import the Loggos
    that is installed for the node's interpreter.
    """
    if not folder.exists():
        venv.create(folder, symlinks=True)
    (packages,) = folder.glob("lib/*/site-packages")
    others = [f"import site; site.addsitedir({path!a})" for path in site.getsitepackages()]
    (packages / "loggos.pth").write_text("\n".join([str(source), *others]) + "\n")
    python = folder / "bin/python"
    command = folder / "bin/loggos"  # the proxy's task runs it
    command.write_text(f'#!/bin/sh\nexec {shlex.quote(str(python))} -P -m loggos "$@"\n')
    command.chmod(0o755)
    return python
