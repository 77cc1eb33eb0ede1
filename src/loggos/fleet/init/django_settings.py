"""Writes settings on top of a Django project's own, which serve its static files and allow its host."""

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
_HEAD: Final = '''\
"""The project's settings, with what it needs in the fleet. fleet.toml names this module."""

{imports}from {module} import *  # noqa: F403
'''
_WHITENOISE: Final = """
MIDDLEWARE = list(globals().get("MIDDLEWARE", ()))
MIDDLEWARE.insert(
    1 if MIDDLEWARE[:1] == ["django.middleware.security.SecurityMiddleware"] else 0,
    "whitenoise.middleware.WhiteNoiseMiddleware",
)
"""
_WITHOUT_COLLECTING: Final = "WHITENOISE_USE_FINDERS = True  # The build does not collect the files.\n"
_HOST: Final = '\nALLOWED_HOSTS = [*globals().get("ALLOWED_HOSTS", ()), os.environ["SITE_HOST"]]\n'


def complete(draft: Draft, project: Project, rejecting: str) -> None:
    """Write settings that add to the project's what they lack. The module `rejecting`, if any, does not allow the host."""
    is_served = project.mentions(r"(?i)whitenoise|storages\.backends|_heroku\.settings\(|servestatic|dj_static")
    lacks_files = not is_served and project.mentions(r"django\.contrib\.staticfiles") and draft.get(f"service.{WEB}", "command")
    module = _settings_module(draft, project)
    if not re.fullmatch(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)*", module) or not application_source(project.folder.resolve()):
        if rejecting:
            draft.warnings.append(f"ALLOWED_HOSTS in {rejecting} lacks {draft.host}, so each request gets 400: add it.")
        if lacks_files:
            draft.warnings.append(
                "Nothing seems to serve Django's static files: add WhiteNoise to the requirements and MIDDLEWARE."
            )
        return
    if not (lacks_files or rejecting):
        return
    path = posixpath.join(posixpath.dirname(manage_path(project)), f"{SETTINGS_MODULE}.py")
    text = _HEAD.format(module=module, imports="import os\n\n" if rejecting else "")
    if lacks_files:
        text += _WHITENOISE + ("" if "collectstatic" in str(draft.get("application", "build")) else _WITHOUT_COLLECTING)
        draft.guesses.append(f"Nothing serves Django's static files, so {path} adds WhiteNoise to {module}. Commit that file.")
        packages.require(draft, project, "whitenoise")
    if rejecting:
        text += _HOST
        draft.add_variable("SITE_HOST", draft.host, f"{path} adds it to ALLOWED_HOSTS")
        draft.guesses.append(f"ALLOWED_HOSTS in {rejecting} lacks {draft.host}, so {path} adds it. Commit that file.")
    if not project.has(path):
        draft.files[path] = text
    elif rejecting and "ALLOWED_HOSTS" not in project.text(path):
        draft.warnings.append(f"{path} exists and stays as it is, so each request gets 400: delete it, and run `init` again.")
    draft.put("defaults.env", _VARIABLE, SETTINGS_MODULE, f"adds to {module}")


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
    defaults = project.search(
        rf"""(?:setdefault\(\s*["']{_VARIABLE}["'],\s*|settings\w* *=.* else (?=.*settings))["']([\w.]+)["']"""
    )
    return [(found[1], re.search(r"get_[aw]sgi_application\(", found.string) is not None) for _, found in defaults]
