"""Translates what Heroku and Dokku read: the Procfile, app.json, and the files of their buildpacks."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from loggos.base.errors import InputError
from loggos.deployment.init.command_lines import REMAP_HARM, REMAP_SIGTERM, adapted
from loggos.deployment.init.draft import Draft
from loggos.deployment.init.project import Project
from loggos.fleet.fleet_file.values import shown
from loggos.fleet.rules.secret_variables import variable_problem

_NOT_HANDLED: Final = {
    "Aptfile": "install its packages on every node, as with `loggos setup --package NAME`",
    "apt-packages": "install its packages on every node, as with `loggos setup --package NAME`",
    ".buildpacks": "install what they provide on every node",
    "heroku.yml": "to run its image in place of the Procfile, move that and fleet.toml away, and run `init` again",
    "nginx.conf.sigil": "the proxy has its settings in [proxy]",
    "CHECKS": "set `ready` to the path that it checks",
    "DOKKU_SCALE": "set `replicas`",
    ".slugignore": "copy its lines to .loggosignore",
    "nltk.txt": "download its corpora in `build`",
    **dict.fromkeys(("render.yaml", "railway.json", "railway.toml"), "compare its commands and variables"),
}
_ADDON_VARIABLES: Final = {"postgres": "DATABASE_URL", "heroku-redis": "REDIS_URL"}


class _Variable(msgspec.Struct):
    value: str | bool | int | float | None = None
    description: str = ""
    generator: str = ""
    required: bool = True


class _Formation(msgspec.Struct):
    quantity: int = 1
    process: str = ""  # in the earlier form, which is a list


class _Cron(msgspec.Struct):
    command: str
    schedule: str


class _Check(msgspec.Struct):
    type: str = "startup"
    path: str = ""


class _Scripts(msgspec.Struct):
    dokku: dict[str, str] = {}
    postdeploy: str | dict[str, str] = ""


class AppJson(msgspec.Struct):
    """The parts of app.json that affect a deployment."""

    env: dict[str, _Variable | str | bool | int | float] = {}
    formation: dict[str, _Formation] | list[_Formation] = {}
    addons: list[str | dict[str, object]] = []
    buildpacks: list[dict[str, str]] = []
    scripts: _Scripts = msgspec.field(default_factory=_Scripts)
    cron: list[_Cron] = []
    healthchecks: dict[str, list[_Check]] = {}


def read_procfile(project: Project) -> dict[str, str]:
    """Return the commands by process type. Raises InputError for a line that is not one."""
    commands: dict[str, str] = {}
    lines = enumerate(re.sub("[\u00a0\u202f]", " ", project.text("Procfile")).split("\n"), 1)
    for number, written in lines:
        line = written.strip(" \t\x1a\u200b\ufeff")
        if not line or line.startswith(("#", "//")):
            continue
        while line.endswith("\\"):
            line = f"{line[:-1].rstrip()} {next(lines, (0, ''))[1].strip()}"
        place = f"{project.folder / 'Procfile'}:{number}"
        found = re.fullmatch(r"([A-Za-z0-9][A-Za-z0-9_-]*)\s*:\s*(\S.*)", line)
        if found is None:
            raise InputError(f"{place}: expected a process type and its command, as in `web: gunicorn shop.wsgi`")
        if re.search("[ =][\u2018\u201c\u201e]| [\u2013\u2014]\\w", line):
            raise InputError(f"{place}: the command has typographic quotes or dashes: replace them by plain ones")
        if commands.setdefault(found[1].lower(), found[2]) != found[2]:
            raise InputError(f"{place}: the process type {found[1]} has two commands: keep one of them")
    return commands


def read_app_json(project: Project) -> AppJson:
    """Return the project's app.json, which is empty if there is none. Raises InputError."""
    try:
        return msgspec.json.decode(project.text("app.json").strip() or "{}", type=AppJson, strict=False)
    except msgspec.DecodeError as error:
        raise InputError(f"{project.folder / 'app.json'} cannot be read: {error}; correct it, or move it away") from None


def add_variables(draft: Draft, manifest: AppJson) -> None:
    """Add app.json's variables, and ask for those that it or its add-ons leave open."""
    for name, written in manifest.env.items():
        variable = written if isinstance(written, _Variable) else _Variable(written)
        if problem := variable_problem(name):
            draft.warnings.append(f"The variable {shown(name)} of app.json is left out: {problem}.")
        elif name == REMAP_SIGTERM:
            draft.left_out.append(f"{REMAP_SIGTERM} in app.json: {REMAP_HARM}.")
        elif variable.generator:
            draft.add_secret(name, is_generated=True)
        elif variable.value not in (None, ""):
            value = variable.value if isinstance(variable.value, str) else str(variable.value).lower()
            draft.add_variable(name, value, f"from app.json: {variable.description}".removesuffix(": "))
        elif variable.required:
            draft.add_secret(name)
    for addon in manifest.addons:
        plan = str(addon.get("plan") if isinstance(addon, dict) else addon)
        advice = "is not provided: run it yourself, and set its address as a secret"
        if any(word in plan for word in _ADDON_VARIABLES):
            advice = "is not copied: Loggos's docs/guides/databases.md shows how to bring data in"
        draft.warnings.append(f"The add-on {plan} {advice}.")
        for word, name in _ADDON_VARIABLES.items():
            if word in plan:
                draft.add_secret(name)


def add_operations(draft: Draft, project: Project, manifest: AppJson) -> None:
    """Add app.json's numbers of replicas, checks and schedules to a draft that has its services."""
    formation = manifest.formation
    for name, wanted in (formation if isinstance(formation, dict) else {each.process: each for each in formation}).items():
        table = f"service.{name.lower()}"
        if table in draft.tables and (wanted.quantity == 0 or not draft.get(table, "singleton")):
            was_singleton = draft.tables[table].pop("singleton", None)
            advice = "; to start it, write singleton = true instead" if was_singleton else ""
            draft.put(table, "replicas", wanted.quantity, f"from app.json{advice}")
    for name, checks in manifest.healthchecks.items():
        for check in checks:
            if check.path and f"service.{name}" in draft.tables:
                draft.put(f"service.{name}", "live" if check.type == "liveness" else "ready", check.path, "from app.json")
            else:
                draft.warnings.append(f"A {check.type} check of {name} in app.json is left out: it needs a service and a path.")
    for number, entry in enumerate(manifest.cron, 1):
        draft.put(f"task.cron-{number}", "command", adapted(draft, project, entry.command))
        draft.put(f"task.cron-{number}", "cron", entry.schedule, "in UTC, unless you set zone")


def add_predeploy(draft: Draft, project: Project, manifest: AppJson) -> None:
    """Add Dokku's predeploy script, which runs once and whose files are kept. Here, `release` does one and `build` the other."""
    script = adapted(draft, project, manifest.scripts.dokku.get("predeploy", ""))
    steps = [script] if re.search(r"""["'(]|\b(cd|export|source) """, script) else script.split("&&")
    for step in filter(None, map(str.strip, steps)):
        makes_files = re.search(r"collectstatic|compilemessages|compress|npm |yarn ", step) and "migrate" not in step
        key = "build" if makes_files else "release"
        draft.append_command(key, step)
        draft.guesses.append(f"Dokku's predeploy step `{step}` is part of `{key}`. Only the files that `build` writes are kept.")


def warn_of_the_rest(draft: Draft, project: Project, manifest: AppJson) -> None:
    """Name what the project has for Heroku or Dokku, and the fleet does not use."""
    draft.warnings += [f"{name} is not handled: {advice}." for name, advice in _NOT_HANDLED.items() if project.has(name)]
    for buildpack in manifest.buildpacks:
        url = buildpack.get("url", "")
        if not re.search(r"python|nodejs|\bgo\b", url):
            draft.warnings.append(f"The buildpack {url} is not run: install what it provides on every node.")
    first = manifest.scripts.postdeploy
    scripts = {
        "the first": first.get("command") if isinstance(first, dict) else first,
        "each": manifest.scripts.dokku.get("postdeploy"),
    }
    for when, script in scripts.items():
        if script:
            draft.warnings.append(
                f"The postdeploy script is not run: after {when} release, run `{script}` with `loggos fleet exec`."
            )
