"""Reads the processes and settings of a fly.toml (Fly's reference, "App configuration").

This is a step of `loggos init`, which fills a `Draft` of the project's deployment file for Loggos. Fly's *process groups* become
services, and the group that gets requests is called `web`. A *stage* is an image that the project's Dockerfile builds.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from typing import Any, Final

from loggos.deployment.init.command_lines import REMAP_HARM, REMAP_SIGTERM
from loggos.deployment.init.dockerfile import Stage, read_dockerfile, shell_text
from loggos.deployment.init.draft import WEB, Draft
from loggos.deployment.init.processes import Process
from loggos.deployment.init.project import Project
from loggos.fleet.code.requirements import toml_table
from loggos.fleet.rules.secret_variables import variable_problem
from loggos.fleet.specs.workloads import RELEASE

FILE: Final = "fly.toml"
_DEFAULT_GROUP: Final = "app"  # the process group that Fly assumes if a service names none
# A value that probably holds only on Fly: an absolute path, a URL of a local file, one of Fly's host names, or 0.0.0.0.
_OF_FLY: Final = re.compile(r"^/|:/+(?!\w+[.:])|://\W*/|\.(fly\.dev|internal|flycast)\b|^0\.0\.0\.0")


def fly_image(project: Project) -> Stage | None:
    """Return the stage that the table [build] chooses, or None if it names no Dockerfile or target within the project."""
    build = toml_table(project.folder / FILE, "build")
    file = posixpath.normpath(str(build.get("dockerfile") or "Dockerfile"))
    if file.startswith(("/", "../")) or build.keys().isdisjoint(("dockerfile", "build-target")):
        return None
    return read_dockerfile(project, file, str(build.get("build-target") or ""))


def fly_processes(project: Project, stage: Stage | None) -> Iterator[Process]:
    """Yield the process groups and the release command. They run in `stage`, unless Fly builds with a buildpack."""
    settings = toml_table(project.folder / FILE)
    groups = settings["processes"] if isinstance(settings.get("processes"), dict) else {}
    web = _web_group(settings, groups)
    for group, command in groups.items():
        name = WEB if group == web else group.lower()
        yield Process(name, f"The process {group} of {FILE}", FILE, shell_text(str(command)), stage)
    if command := toml_table(project.folder / FILE, "deploy").get("release_command"):
        yield Process(RELEASE, f"The release command of {FILE}", FILE, shell_text(str(command)), stage)


def _web_group(settings: dict[str, Any], groups: dict[str, Any]) -> str:
    """Return the process group that gets the requests, or "". If no service names a known group, that is the first one."""
    served = [group for service in _services(settings) for group in _groups_of(service)]
    for group in served:
        if group in groups:
            return group
    return next(iter(groups), "") if served else ""


def add_variables(draft: Draft, project: Project) -> None:
    """Add the variables whose values also hold outside Fly, and name the others."""
    left_out = []
    for name, written in toml_table(project.folder / FILE, "env").items():
        value = str(written).lower() if isinstance(written, bool) else str(written)
        if name == REMAP_SIGTERM:
            # This variable changes how Celery's worker reacts to SIGTERM. REMAP_HARM explains to the user why it is dropped.
            draft.left_out.append(f"{REMAP_SIGTERM} in {FILE}: {REMAP_HARM}.")
        elif variable_problem(name) or name.startswith(("FLY_", "PRIMARY_REGION")) or name == "PORT" or _OF_FLY.search(value):
            left_out.append(name)
        else:
            draft.add_variable(name, value, f"from {FILE}")
    if left_out:
        draft.left_out.append(
            f"The variables {', '.join(left_out)} of {FILE}: they may name Fly's port, paths or hosts. Add any that do not."
        )


def add_operations(draft: Draft, project: Project) -> None:
    """Add the health check to a draft that has its services, and name the settings that are not translated."""
    settings = toml_table(project.folder / FILE)
    table = f"service.{WEB}"
    checks = [check for service in _services(settings) for key in ("checks", "http_checks") for check in _tables(service, key)]
    path = next((check["path"] for check in checks if str(check.get("path")).startswith("/")), "")
    if path and table in draft.tables:
        draft.put(table, "ready", path, f"from {FILE}")
    for mount in _tables(settings, "mounts"):
        if not draft.get(table, "volumes"):
            advice = 'Add volumes = ["data"], and have the program keep those files in $LOGGOS_VOLUME_DATA'
            draft.warnings.append(f"{FILE} keeps data in {mount.get('destination')}, which is no volume here. {advice}.")
    for folder in _tables(settings, "statics"):
        draft.warnings.append(f"Fly serves {folder.get('url_prefix')} by itself, and the proxy does not: the program must.")


def _groups_of(service: dict[str, Any]) -> list[str]:
    """Return the process groups to which one of Fly's services sends its requests."""
    groups = service.get("processes")
    return list(map(str, groups)) if isinstance(groups, list) and groups else [_DEFAULT_GROUP]


def _services(settings: dict[str, Any]) -> list[dict[str, Any]]:
    return _tables(settings, "http_service") + _tables(settings, "services")


def _tables(table: dict[str, Any], key: str) -> list[dict[str, Any]]:
    """Return the value of a key that may be one table or an array of them."""
    value = table.get(key)
    items = value if isinstance(value, list) else [value]
    return [item for item in items if isinstance(item, dict)]
