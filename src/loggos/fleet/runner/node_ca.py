"""The variable through which Node.js trusts a task's servers (https://nodejs.org/api/cli.html#node_extra_ca_certsfile).

The variable can name only one file, so the agent's default is a file with all CAs. An image's own value overrides that default,
and so does the machine's value during a build.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

NODE_CA_VARIABLE: Final = "NODE_EXTRA_CA_CERTS"
NODE_CA_FILE: Final = ".extra-cas.pem"  # in $LOGGOS_SECRETS


def without_default_node_ca(variables: Mapping[str, str]) -> dict[str, str]:
    """Return a task's variables without the agent's default."""
    kept = dict(variables)
    if kept.get(NODE_CA_VARIABLE, "").endswith(f"/{NODE_CA_FILE}"):
        del kept[NODE_CA_VARIABLE]
    return kept
