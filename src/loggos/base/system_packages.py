"""The names of Debian packages, and the advice on installing them that ends a refusal for a missing program or extension.

A node writes that advice, and a user reads it on another computer. So the advice depends on how the node was installed.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from typing import Final

SETTING_KIND: Final = "package"  # The cluster remembers each package as an operational setting of this kind, with its name.
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9+.-]{0,126}[a-z0-9+.]")  # Debian Policy 5.6.1. To apt, a final - means "remove".
_INSTALLED: Final = re.compile(r"^Package: (\S+)\n(?:.+\n)*?Status: \w+ ok installed$", re.MULTILINE)
_SETUP_FOLDER: Final = "/opt/loggos-versions/"  # where `loggos setup` and `loggos upgrade` install Loggos


def is_package_name(text: str) -> bool:
    """Return whether a text has the form of a Debian package's name, which is safe as a word of a command."""
    return _NAME.fullmatch(text) is not None


def install_advice(*packages: str, without_apt: str = "", code: str = __file__, apt: str = "/usr/bin/apt-get") -> str:
    """Return a clause such as "run `loggos setup --package git`", which says how all nodes get these Debian packages.

    Without `packages`, the command has a placeholder. `without_apt` is the clause for a machine that has no apt. `code` and `apt`
    are the paths of Loggos and of apt.
    """
    assert all(map(is_package_name, packages)), packages
    if not os.path.exists(apt):
        what = f"what Debian calls {' and '.join(packages)}" if packages else "it"
        return without_apt or f"install {what} on every node"
    names = packages or ("PACKAGE",)
    if os.path.realpath(code).startswith(_SETUP_FOLDER):
        return f"run `loggos setup --package {','.join(names)}`"
    return f"run `sudo apt install {' '.join(names)}` on every node"


def missing_packages(names: Iterable[str], database: str = "/var/lib/dpkg/status") -> list[str] | None:
    """Return those of the packages that are not fully installed on this machine, or None if dpkg's database is unreadable."""
    try:
        with open(database, encoding="utf-8", errors="replace") as file:
            installed = set(_INSTALLED.findall(file.read()))
    except OSError:
        return None
    return [name for name in names if name not in installed]
