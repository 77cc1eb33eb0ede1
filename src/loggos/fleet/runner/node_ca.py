"""The environment variable that makes Node.js trust the CAs of the cluster's servers, such as its databases.

The variable can name only one file (https://nodejs.org/api/cli.html#node_extra_ca_certsfile). So Loggos gives a program a default
that names a file with all those CAs. A container image's own value overrides that default, and so does the machine's value during
a build.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

NODE_CA_VARIABLE: Final = "NODE_EXTRA_CA_CERTS"
NODE_CA_FILE: Final = ".extra-cas.pem"  # that file's name in the program's private directory, $LOGGOS_SECRETS


def without_default_node_ca(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables without NODE_CA_VARIABLE if it has Loggos's default. A value that the user has set stays."""
    kept = dict(variables)
    if kept.get(NODE_CA_VARIABLE, "").endswith(f"/{NODE_CA_FILE}"):
        del kept[NODE_CA_VARIABLE]
    return kept
