"""Finds a machine's own Node.js and Go, and the settings with which they reach their registries.

An application's build runs with its own PATH and $HOME. These functions carry over what the user who started the node has set
up, such as a Node.js in the home folder, or a company's package mirror.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

GO_FOLDER: Final = "/usr/local/go/bin"  # where Go's instructions install it
# The variables that name registries, HTTP proxies and certificates. The first line has npm's settings and the general proxy
# variables, in any letter case. The second has those of Node.js, OpenSSL, Corepack and Yarn, and the third those of Go.
_VARIABLES: Final = re.compile(
    r"(?i:npm_config_(registry|cafile|strict_ssl|nodedir|userconfig|(https_|no)?proxy)|(https?|all|no)_proxy)"
    r"|NODE_EXTRA_CA_CERTS|SSL_CERT_(FILE|DIR)|COREPACK_(NPM_REGISTRY|INTEGRITY_KEYS)|YARN_(REGISTRY|NPM_REGISTRY_SERVER)"
    r"|GO(PROXY|SUMDB|PRIVATE|NOPROXY|NOSUMDB|INSECURE|FLAGS|TOOLCHAIN)"
)


def program_folders(system: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """Return the folders for PATH: the `system` ones, Go's default one, and those in which the user's PATH has `node` or `go`.

    Go's folder comes right after the first of the system's.
    """
    programs = [shutil.which(name, path=environment.get("PATH", "")) for name in ("node", "go")]
    user_folders = [os.path.dirname(path) for path in programs if path and os.path.isabs(path)]
    return list(dict.fromkeys([system[0], GO_FOLDER, *system, *user_folders]))


def without_toolchains(path: str) -> str:
    """Return a PATH without what `program_folders` adds to the system's folders. Builds of 0.15.0 are stored under that."""
    return re.sub(rf":{GO_FOLDER}(?=:)|(?<=:/bin):.*", "", path)


def registry_settings(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that make npm, pnpm, Yarn and Go use a user's registries from another $HOME.

    They may contain passwords. The settings are copied from the files, which a build's account may be unable to read.
    """
    home = Path(environment.get("HOME", "/"))
    go_file = environment.get("GOENV") or Path(environment.get("XDG_CONFIG_HOME") or home / ".config", "go/env")
    npm = {f"npm_config_{key.replace('-', '_')}": value for key, value in _assignments(home / ".npmrc")}
    settings = {}
    # Later entries win, so the environment takes precedence over the two files.
    for name, value in [*_assignments(Path(go_file)), *npm.items(), *environment.items()]:
        if _VARIABLES.fullmatch(name):
            settings[name.lower() if name.startswith("NPM_") else name] = value
    if registry := settings.get("npm_config_registry"):
        for name in ("YARN_REGISTRY", "YARN_NPM_REGISTRY_SERVER", "COREPACK_NPM_REGISTRY"):
            settings.setdefault(name, registry.rstrip("/"))
    return settings


def _assignments(path: Path) -> list[tuple[str, str]]:
    """Return the lines NAME = VALUE of a file as pairs, or none if it cannot be read. A variable gets the same bytes."""
    try:
        return re.findall(r"""(?m)^ *([\w-]+) *= *["']?(.*?)["']?\s*$""", os.fsdecode(path.read_bytes()))
    except OSError:
        return []
