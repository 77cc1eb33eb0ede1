"""Serves the static files of a Django project that leaves them to `runserver` or to another web server."""

from __future__ import annotations

import posixpath
import re
from typing import Final

from loggos.fleet.code.requirements import application_source
from loggos.fleet.init import packages
from loggos.fleet.init.draft import WEB, Draft
from loggos.fleet.init.frameworks import manage_path
from loggos.fleet.init.project import SETTINGS_MODULE, Project

_VARIABLE: Final = "DJANGO_SETTINGS_MODULE"
_SETTINGS: Final = '''\
"""The project's settings, with WhiteNoise to serve the static files. fleet.toml names this module."""

from {module} import *  # noqa: F403

MIDDLEWARE = list(globals().get("MIDDLEWARE", ()))
MIDDLEWARE.insert(
    1 if MIDDLEWARE[:1] == ["django.middleware.security.SecurityMiddleware"] else 0,
    "whitenoise.middleware.WhiteNoiseMiddleware",
)
'''
_WITHOUT_COLLECTING: Final = "WHITENOISE_USE_FINDERS = True  # The build does not collect the files.\n"


def serve(draft: Draft, project: Project) -> None:
    """Write settings that add WhiteNoise to the project's, if nothing serves the files."""
    is_served = project.mentions(r"(?i)whitenoise|storages\.backends|_heroku\.settings\(|servestatic|dj_static")
    if is_served or not project.mentions(r"django\.contrib\.staticfiles") or not draft.get(f"service.{WEB}", "command"):
        return
    module = _settings_module(draft, project)
    if not re.fullmatch(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)*", module) or not application_source(project.folder.resolve()):
        draft.warnings.append("Nothing seems to serve Django's static files: add WhiteNoise to the requirements and MIDDLEWARE.")
        return
    path = posixpath.join(posixpath.dirname(manage_path(project)), f"{SETTINGS_MODULE}.py")
    if not project.has(path):
        is_collected = "collectstatic" in str(draft.get("application", "build"))
        draft.files[path] = _SETTINGS.format(module=module) + ("" if is_collected else _WITHOUT_COLLECTING)
    draft.put("defaults.env", _VARIABLE, SETTINGS_MODULE, f"{module}, with WhiteNoise")
    draft.guesses.append(f"Nothing serves Django's static files, so {path} adds WhiteNoise to {module}. Commit that file.")
    packages.require(draft, project, "whitenoise")


def _settings_module(draft: Draft, project: Project) -> str:
    """Return the server's settings, or "" if another module cannot take their place."""
    is_fixed = project.mentions(rf"""{_VARIABLE}["']\] *=[^=]|^(from|import) configurations\b""")
    if is_fixed or re.search(f"{_VARIABLE}=|--settings", project.texts("Procfile", ".profile")):
        return ""
    if draft.has_variable(_VARIABLE):
        return str(draft.get("defaults.env", _VARIABLE))
    modules = dict(default_settings(project))
    return next(iter(modules)) if len(modules) == 1 else ""


def default_settings(project: Project) -> list[tuple[str, bool]]:
    """Return the settings that each entry point takes by default, and whether that is the server's."""
    defaults = project.search(rf"""setdefault\(\s*["']{_VARIABLE}["'],\s*["']([\w.]+)["']""")
    return [(found[1], re.search(r"get_[aw]sgi_application\(", found.string) is not None) for _, found in defaults]
