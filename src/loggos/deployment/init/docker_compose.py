"""Reads the services of a Docker Compose file, and turns each into a `Process` that Loggos might run.

This is a step of `loggos init`, which fills a `Draft` of the project's deployment file. Of the services that the project builds,
one server becomes `web`, one that only migrates becomes the *release* command, which runs once before each deployment, and those
that keep running become workers. A *stage* is the image that the project's Dockerfile builds for a service. `root` is the
repository, and `project` is the folder in it that has the server.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from typing import Any, Final

import yaml

from loggos.deployment.init.command_lines import bound_to_port
from loggos.deployment.init.dockerfile import Stage, read_dockerfile, shell_text
from loggos.deployment.init.draft import WEB, Draft
from loggos.deployment.init.processes import Process
from loggos.deployment.init.project import Project
from loggos.deployment.init.variables import EXAMPLE_FILES, read_examples
from loggos.fleet.specs.workloads import RELEASE

SERVICES_MAX: Final = 100
_BASE_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")  # in Compose's order
_FOR_PRODUCTION: Final = "*compose[.-]prod*.y*ml"
_MIGRATES: Final = re.compile(r"\b(migrate|upgrade|prestart)\b")

Service = dict[str, Any]


class _Loader(yaml.SafeLoader):  # type: ignore[misc]  # PyYAML has no types
    """Also accepts Compose's tags !reset and !override."""


def _tagged_value(loader: _Loader, tag: str, node: yaml.Node) -> object:
    """Return the value of a YAML node with a tag: "" for !reset, and otherwise the value as if it had no tag."""
    if tag == "reset":
        return ""
    if isinstance(node, yaml.SequenceNode):
        return loader.construct_sequence(node)
    return loader.construct_mapping(node) if isinstance(node, yaml.MappingNode) else loader.construct_scalar(node)


_Loader.add_multi_constructor("!", _tagged_value)


def compose_processes(draft: Draft, root: Project, project: Project) -> Iterator[Process]:
    """Yield a process for each service. One that should not run has a `reason`, or the third-party `image` that it runs.

    The keys in a Compose file for production override those in the usual file.
    """
    owner = next((part for part in (project, root) if compose_files(part)), None)  # the folder with the Compose file
    if owner is None:
        return
    services: dict[str, Service] = {}
    files = compose_files(owner)
    for file in files:
        for name, service in _read_services(draft, owner, file).items():
            services[name] = services.get(name, {}) | {key: value for key, value in service.items() if value is not None}
    stages = {name: _stage_of(owner, service, services) for name, service in services.items()}
    commands = {name: _command_of(services[name], stage) for name, stage in stages.items() if stage}
    active = read_examples(owner, *EXAMPLE_FILES, ".env").get("COMPOSE_PROFILES", "").split(",")
    reasons = {name: _reason_to_leave_out(name, services[name], commands[name], active) for name in commands}
    servers = [name for name in commands if not reasons[name] and _is_server(services[name], commands[name])]
    # Prefer the server that is called "web", and then one whose command is that of a known web server.
    web = min(servers, key=lambda name: (name != WEB, bound_to_port(commands[name]) is None), default="")
    for name, service in services.items():
        origin = f"The service {name} of {files[-1]}"
        if name not in commands:
            image = str(service.get("image") or "that another file describes")
            yield Process(name, origin, files[-1], image=image, data_folders=_data_folders(service))
            continue
        # `role` is the name that the process gets in Loggos.
        role = re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-")
        reason = reasons[name]
        if name == web:
            role = WEB
        elif name in servers:
            reason = f"it is a further server, beside {web}. To run it, add a [service.{role}] with a `route`"
        elif _MIGRATES.search(commands[name]) and _runs_once(name, service, services):
            role = RELEASE
        elif not reason and _runs_once(name, service, services):
            reason = "it runs once. If it is needed, use `loggos fleet exec`, or add it to `release`"
        yield Process(role, origin, files[-1], commands[name], stages[name], reason, data_folders=_data_folders(service))


def compose_files(project: Project) -> list[str]:
    """Return the names of the Compose file and of its overrides for production, as far as they exist."""
    base = [name for name in _BASE_FILES if project.has(name)]
    return base[:1] + [path.name for path in sorted(project.folder.glob(_FOR_PRODUCTION))[:1]]


def _read_services(draft: Draft, project: Project, file: str) -> dict[str, Service]:
    """Return the services of a Compose file by name. A file that is not valid YAML gives a warning and no services."""
    try:
        content = yaml.load(project.text(file), _Loader)
    except (yaml.YAMLError, RecursionError, ValueError) as error:
        draft.warnings.append(f"The services of {file} are left out, because it is not valid YAML: {error}.")
        return {}
    services = content.get("services") if isinstance(content, dict) else None
    named = list(services.items()) if isinstance(services, dict) else []
    if len(named) > SERVICES_MAX:
        draft.warnings.append(f"Only the first {SERVICES_MAX} services of {file} were read.")
    return {str(name): service for name, service in named[:SERVICES_MAX] if isinstance(service, dict)}


def _builder_of(service: Service, services: dict[str, Service]) -> Service | None:
    """Return the service whose `build` makes a service's image, or None if the project does not build that."""
    if "build" in service:
        return service
    if "image" in service:
        for other in services.values():
            if "build" in other and other.get("image") == service["image"]:
                return other
    return None


def _stage_of(project: Project, service: Service, services: dict[str, Service]) -> Stage | None:
    """Return the image that the project builds for a service, with the service's overrides, or None for a third-party image."""
    builder = _builder_of(service, services)
    if builder is None:
        return None
    build = builder["build"] if isinstance(builder["build"], dict) else {"context": builder["build"]}
    context = posixpath.normpath(_scalar(build.get("context")) or ".")
    file = posixpath.normpath(posixpath.join(context, _scalar(build.get("dockerfile")) or "Dockerfile"))
    stage = None
    if not file.startswith(("/", "../")):
        stage = read_dockerfile(project, file, _scalar(build.get("target")), context)
    stage = stage or Stage(file, project.folder / context)
    stage.variables |= _variables_of(service)
    stage.workdir = _scalar(service.get("working_dir")) or stage.workdir
    # A bind mount of one of the project's folders puts files into the container, so treat it like a COPY.
    for volume in map(_scalar, _listed(service.get("volumes"))):
        source, _, target = volume.partition(":")
        if source.startswith(".") and not source.startswith("..") and target.startswith("/") and context == ".":
            stage.copies.append((posixpath.normpath(source), posixpath.normpath(target.partition(":")[0])))
    if "entrypoint" in service:  # In Compose, overriding the entry point also drops the image's command.
        stage.entrypoint = _shell_text(service["entrypoint"])
        stage.command = ""
    return stage


def _command_of(service: Service, stage: Stage) -> str:
    return _shell_text(service.get("command")) or stage.command


def _shell_text(value: object) -> str:
    """Return a command, which is a text or a list, as text for a shell. Compose replaces variables in both, and $$ by $."""
    text = shell_text(list(map(_interpolated, value)) if isinstance(value, list) else _interpolated(value))
    # Joining a list has put a word such as $PORT in single quotes. Double quotes let the shell expand it.
    return re.sub(r"'(\$\{?\w+\}?)'", r'"\1"', text).replace("$$", "$")


def _interpolated(value: object) -> str:
    """Return a value in which each `${NAME:-default}` is replaced by its default, except for $PORT."""
    return re.sub(r"(?<!\$)\$\{(?!PORT\b)\w+:?-([^{}]*)\}", r"\1", _scalar(value))


def _variables_of(service: Service) -> dict[str, str]:
    """Return a service's `environment`, which is either a mapping or a list of NAME=VALUE."""
    written = service.get("environment")
    if isinstance(written, dict):
        return {str(name): _interpolated(value) for name, value in written.items()}
    assignments = (_interpolated(line).partition("=") for line in _listed(written))
    return {name: value for name, _, value in assignments}


def _reason_to_leave_out(name: str, service: Service, command: str, active_profiles: list[str]) -> str:
    """Return why a service should not run, because its profile is inactive or it runs tests, or else ""."""
    profiles = list(map(_scalar, _listed(service.get("profiles"))))
    if profiles and not set(profiles) & set(active_profiles):
        return f"Compose starts it only with the profile {profiles[0]}"
    if re.search(r"(\b|_)(py)?tests?(\b|_)", f"{name} {command}"):
        return "it runs tests"
    return ""


def _data_folders(service: Service) -> tuple[str, ...]:
    """Return where a service mounts named volumes, in the short or the long syntax."""
    folders = []
    for mount in _listed(service.get("volumes")):
        if isinstance(mount, dict):
            if mount.get("type") == "volume":
                folders.append(_scalar(mount.get("target")))
        elif found := re.match(r"\w[\w.-]*:(/[^:]*)", _scalar(mount)):
            folders.append(found[1])
    return tuple(folders)


def _is_server(service: Service, command: str) -> bool:
    return bool(service.get("ports") or service.get("expose")) or bound_to_port(command) is not None


def _runs_once(name: str, service: Service, services: dict[str, Service]) -> bool:
    """Return whether a service ends by itself: another awaits its completion, it is never restarted, or its name is "migrat…"."""
    dependencies = (other["depends_on"] for other in services.values() if isinstance(other.get("depends_on"), dict))
    conditions = (by_name[name].get("condition") for by_name in dependencies if isinstance(by_name.get(name), dict))
    is_awaited = "service_completed_successfully" in conditions
    return is_awaited or service.get("restart") in ("no", False) or name.startswith("migrat")


def _listed(value: object) -> list[object]:
    return value if isinstance(value, list) else []


def _scalar(value: object) -> str:
    """Return a string or number as text. Anything else is dropped, since YAML's aliases can make a small list enormous."""
    return str(value) if isinstance(value, str | int | float) else ""
