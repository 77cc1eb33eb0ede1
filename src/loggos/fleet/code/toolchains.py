"""Finds a machine's own Node.js and Go, and the settings with which they reach their registries."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

GO_FOLDER: Final = "/usr/local/go/bin"  # where Go's instructions install it
# The variables that name registries, proxies and certificates.
_VARIABLES: Final = re.compile(
    r"(?i:npm_config_(registry|cafile|strict_ssl|nodedir|userconfig|(https_|no)?proxy)|(https?|all|no)_proxy)"
    r"|NODE_EXTRA_CA_CERTS|SSL_CERT_(FILE|DIR)|COREPACK_(NPM_REGISTRY|INTEGRITY_KEYS)|YARN_(REGISTRY|NPM_REGISTRY_SERVER)"
    r"|GO(PROXY|SUMDB|PRIVATE|NOPROXY|NOSUMDB|INSECURE|FLAGS|TOOLCHAIN)"
)


def program_folders(system: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """Return the `system`'s folders of programs, with Go's and those in which a user's PATH has Node.js and Go."""
    programs = [shutil.which(name, path=environment.get("PATH", "")) for name in ("node", "go")]
    user_folders = [os.path.dirname(path) for path in programs if path and os.path.isabs(path)]
    return list(dict.fromkeys([system[0], GO_FOLDER, *system, *user_folders]))


def registry_settings(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that make npm, pnpm, Yarn and Go use a user's registries from another $HOME.

    They may contain passwords. The settings are copied from the files, which a build's account may be unable to read.
    """
    home = Path(environment.get("HOME", "/"))
    go_file = environment.get("GOENV") or Path(environment.get("XDG_CONFIG_HOME") or home / ".config", "go/env")
    npm = {f"npm_config_{key.replace('-', '_')}": value for key, value in _assignments(home / ".npmrc")}
    settings = {}
    for name, value in [*_assignments(Path(go_file)), *npm.items(), *environment.items()]:
        if _VARIABLES.fullmatch(name):
            settings[name.lower() if name.startswith("NPM_") else name] = value
    if registry := settings.get("npm_config_registry"):
        for name in ("YARN_REGISTRY", "YARN_NPM_REGISTRY_SERVER", "COREPACK_NPM_REGISTRY"):
            settings.setdefault(name, registry.rstrip("/"))
    return settings


def _assignments(path: Path) -> list[tuple[str, str]]:
    """Return the lines NAME = VALUE of a file as pairs, or none if it cannot be read."""
    try:
        return re.findall(r"""(?m)^ *([\w-]+) *= *["']?(.*?)["']?\s*$""", path.read_text(errors="replace"))
    except OSError:
        return []
