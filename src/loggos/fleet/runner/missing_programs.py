"""Recognises a missing program in the output of a command, and names the package that has it.

Loggos adds this advice to the error of a build or a service that has failed on one of the cluster's nodes.
"""

from __future__ import annotations

import re
from typing import Final

from loggos.base.system_packages import install_advice

# Callers search this much of the output's end, since npm prints several lines after the shell's message.
OUTPUT_BYTES: Final = 4096
# The Debian packages that provide each well-known program, with what is usually needed beside it.
_PACKAGES: Final = {
    **dict.fromkeys(("node", "npm", "npx", "corepack"), "nodejs npm"),
    **dict.fromkeys(("gcc", "cc", "g++", "c++", "make"), "build-essential"),
    **dict.fromkeys(("mysql_config", "mariadb_config"), "default-libmysqlclient-dev pkg-config"),
    **{name: name for name in ("git", "curl", "bash", "ffmpeg", "pkg-config", "cargo", "cmake")},
    "go": "golang-go",
    "pg_config": "libpq-dev build-essential python3-dev",
    "curl-config": "libcurl4-openssl-dev libssl-dev",
    "msgfmt": "gettext",
}
_OF_NPM: Final = ("pnpm", "yarn", "bun")
# Where to get a later version than the distribution's.
_MAKERS: Final = {"nodejs npm": "Node.js from nodejs.org", "golang-go": "Go from go.dev into /usr/local/go"}
_NAME: Final = r"([\w.+/-]{1,80})"
# The messages with which various tools report a missing program. The group of each is the program's name.
_MESSAGES: Final = (
    rf"(?m)(?:sh|\d): {_NAME}: (?:command )?not found$",  # of a shell
    rf"env: \W?{_NAME}\W?: No such file",  # of a script's first line
    rf"cannot run '{_NAME}': No such file",  # of Loggos itself
    rf"command '{_NAME}' failed: No such file",  # of setuptools
    rf'exec: "{_NAME}": executable file not found',  # of Go
    rf"(?m)Error: not found: {_NAME}$",  # of node-gyp
    r"(pg_config) executable not found",
    r"Could not run (curl-config)",
    r"Can't find (msgfmt)",
)
# Go's messages when a module needs a later toolchain, and downloading it is turned off or has failed.
_OLD_GO: Final = r"requires go >= (\d[\w.]*) \(running go (\d[\w.]*)"
_NO_GO_DOWNLOAD: Final = r"(?m)^go: download go(\d[\w.]*)[^:\n]*: (.{1,300})"


def program_advice(program: str) -> str:
    """Return a clause that says how all nodes get a well-known program, or "" for any other."""
    if program in _OF_NPM:
        return f"run `npm install --global {program}` on every node"
    packages = _PACKAGES.get(program.rpartition("-gnu-")[2])  # Python's builds call gcc by names like x86_64-linux-gnu-gcc.
    if packages is None:
        return ""
    advice = install_advice(*packages.split())
    return f"{advice}, or install {_MAKERS[packages]} on all nodes" if packages in _MAKERS else advice


def missing_program(output: str) -> str:
    """Return which program the output reports as missing and what to install, or "" if it reports none."""
    if old_go := re.search(_OLD_GO, output):
        needed, present = old_go.groups()
        advice = 'install it on every node, or set GOTOOLCHAIN = "auto" in `env`'
        return f"Go {needed} is needed, and the node's Go {present} is set not to download it: {advice}"
    if failed_download := re.search(_NO_GO_DOWNLOAD, output):
        needed, reason = failed_download.groups()
        return f"Go {needed} is needed, and cannot be downloaded ({reason}): install it on every node"
    names = [name for message in _MESSAGES for name in re.findall(message, output)]
    for name in names:
        if advice := program_advice(name):
            return f"{name} was not found: {advice}"
    return f"{names[-1]} was not found" if names else ""
