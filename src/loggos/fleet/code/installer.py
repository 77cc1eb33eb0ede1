"""Finds uv and pip, and the settings with which a machine reaches its package index."""

from __future__ import annotations

import configparser
import os
import shutil
import sys
import sysconfig
from collections.abc import Mapping
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from loggos.base.errors import InputError

INSTALLER_VARIABLE: Final = "LOGGOS_INSTALLER"  # set it to "pip" to use pip although uv is installed
_NETWORK_VARIABLES: Final = ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR", "NETRC")
# pip's settings that concern the index, and the variable from which uv takes each.
_PIP_SETTINGS: Final = {
    "INDEX_URL": "UV_INDEX_URL",
    "EXTRA_INDEX_URL": "UV_EXTRA_INDEX_URL",
    "FIND_LINKS": "UV_FIND_LINKS",
    "TRUSTED_HOST": "UV_INSECURE_HOST",
    "CERT": "SSL_CERT_FILE",
    "CLIENT_CERT": "SSL_CLIENT_CERT",
    "PROXY": "ALL_PROXY",
    "NO_INDEX": "UV_OFFLINE",
}


def find_uv(environment: Mapping[str, str]) -> str | None:
    """Return the path of uv, in this Python environment or on the PATH, or None if pip is to be used."""
    if environment.get(INSTALLER_VARIABLE) == "pip":
        return None
    return shutil.which("uv", path=os.pathsep.join([sysconfig.get_path("scripts"), environment.get("PATH", os.defpath)]))


def pip_command() -> list[str]:
    """Return the command that runs pip: the installed one, or else the one that comes with Python. Raises InputError."""
    if find_spec("pip") is not None:
        return [sys.executable, "-P", "-m", "pip", "--disable-pip-version-check", "--no-input"]
    for wheel in Path(sysconfig.get_path("stdlib"), "ensurepip", "_bundled").glob("pip-*.whl"):
        return [sys.executable, str(wheel / "pip"), "--disable-pip-version-check", "--no-input"]
    raise InputError(f"{sys.executable} has no pip: install pip into the environment of Loggos")


def index_settings(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that make both uv and pip use the index that a user's variables and configuration files name.

    They may contain passwords. uv does not read pip's settings, so these are translated unless uv has its own.
    """
    settings = {f"PIP_{name}": value for name, value in _pip_configuration(environment).items() if name in _PIP_SETTINGS}
    for name, value in environment.items():
        if name.startswith(("PIP_", "UV_")) or name.upper() in (*_NETWORK_VARIABLES, INSTALLER_VARIABLE):
            settings[name] = value
    uv_file = _configuration_home(environment) / "uv" / "uv.toml"
    if os.path.isfile(uv_file):
        settings.setdefault("UV_CONFIG_FILE", str(uv_file))
    elif not settings.keys() & {"UV_CONFIG_FILE", "UV_DEFAULT_INDEX", "UV_INDEX"}:
        for name, uv_name in _PIP_SETTINGS.items():
            if value := settings.get(f"PIP_{name}", ""):
                settings.setdefault(uv_name, ("," if name == "FIND_LINKS" else " ").join(value.split()))
    return settings


def _configuration_home(environment: Mapping[str, str]) -> Path:
    return Path(environment.get("XDG_CONFIG_HOME") or Path(environment.get("HOME", "/"), ".config"))


def _pip_configuration(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the settings in pip's configuration files, by the names of their variables without "PIP_"."""
    named = environment.get("PIP_CONFIG_FILE", "")
    if named == os.devnull:
        return {}
    home = Path(environment.get("HOME", "/"))
    files = ["/etc/pip.conf", home / ".pip/pip.conf", _configuration_home(environment) / "pip/pip.conf", f"{sys.prefix}/pip.conf"]
    parser = configparser.RawConfigParser(strict=False)
    with suppress(configparser.Error, UnicodeError):  # pip reports a broken file itself
        parser.read([*map(str, files), named])
    sections = [name for name in ("global", "install") if parser.has_section(name)]
    return {key.upper().replace("-", "_"): value for name in sections for key, value in parser.items(name)}
