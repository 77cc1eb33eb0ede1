"""The names of Debian packages, and the advice on installing them that ends a refusal for a missing program or extension.

A node writes that advice, and a user reads it on another computer. So the advice depends on how the node was installed.
"""

from __future__ import annotations

import os
import re
from typing import Final

SETTING_KIND: Final = "package"  # The cluster remembers each package as an operational setting of this kind, with its name.
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9+.-]{0,126}[a-z0-9+.]")  # Debian Policy 5.6.1. To apt, a final - means "remove".
_SETUP_FOLDER: Final = "/opt/loggos-versions/"  # where `loggos setup` and `loggos upgrade` install Loggos


def is_package_name(text: str) -> bool:
    """Return whether a text has the form of a Debian package's name, which is safe as a word of a command."""
    return _NAME.fullmatch(text) is not None


def install_advice(*packages: str, without_apt: str = "", code: str = __file__, apt: str = "/usr/bin/apt-get") -> str:
    """Return a clause such as "run `loggos setup --package git`", which says how all nodes get these Debian packages.

    `without_apt` is the clause for a machine that has no apt. `code` and `apt` are the paths of Loggos and of apt.
    """
    assert packages and all(map(is_package_name, packages)), packages
    if not os.path.exists(apt):
        return without_apt or f"install what Debian calls {' and '.join(packages)} on every node"
    if os.path.realpath(code).startswith(_SETUP_FOLDER):
        return f"run `{setup_command(*packages)}`"
    return f"run `sudo apt install {' '.join(packages)}` on every node"


def setup_command(*packages: str) -> str:
    """Return the command that installs these packages on the machines of the user's profile, and remembers them."""
    return f"loggos setup --package {','.join(packages)}"
