"""Puts together the fleet file of a project, from its Procfile or else from its code."""

from __future__ import annotations

import os
import re
import shlex
from pathlib import Path
from typing import Final

from loggos.base.errors import InputError
from loggos.fleet.code.extras import SOURCES_WITH_EXTRAS
from loggos.fleet.code.requirements import application_source, declared_extras
from loggos.fleet.fleet_file.application import APPLICATION_CHARS_MAX
from loggos.fleet.fleet_file.identity import folder_name
from loggos.fleet.fleet_file.reader import FILE_NAME, parse_fleet_file
from loggos.fleet.init import frameworks, heroku
from loggos.fleet.init.command_lines import adapted, bound_to_port
from loggos.fleet.init.draft import WEB, Draft
from loggos.fleet.init.project import Project
from loggos.fleet.workloads import RELEASE

IMAGE_ARCHIVE: Final = "image.tar"
_PRODUCTION_EXTRAS: Final = ("prod", "production", "deploy", "deployment", "server")
_OTHER_DRIVERS: Final = ("mysqlclient", "pymysql", "mysql-connector-python", "aiomysql", "mariadb", "pymongo", "oracledb")
_REDIS_CLIENTS: Final = (
    "redis", "valkey", "celery[redis]", "dramatiq[redis]", "rq", "django-rq", "django-redis", "channels-redis", "arq",
)  # fmt: skip
_COMPOSE_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
_SOCKETS_IN_MEMORY: Final = r"\b(SocketIO|Sock|socketio\.(Async)?Server|WebSocketRoute)\(|^ *@\w+\.websocket\(|InMemoryChannel"
_SCHEDULER_NAME: Final = re.compile(r"(?<!heart)beat|clock|scheduler|cron")
_SCHEDULER_COMMAND: Final = re.compile(r"\bcelery\b.* (beat|--beat|-B)\b|\brqscheduler\b")


def draft_fleet_file(folder: Path, name: str = "", host: str = "") -> Draft:
    """Return a valid fleet file for a folder. Raises InputError if the project cannot be read, or has nothing to run."""
    name = name or re.sub(r"[^a-z0-9]+", "-", folder_name(folder.resolve()).lower())[:APPLICATION_CHARS_MAX].strip("-") or "app"
    draft = Draft(name, host or f"{name.replace('_', '-').strip('-')}.localhost")
    draft.put("application", "name", name, f"its workloads and secrets are called {name}.NAME")
    draft.put("defaults", "memory", "512MiB", "what each replica reserves, and its limit")
    project = Project(folder)
    manifest = heroku.read_app_json(project)
    heroku.add_variables(draft, manifest)
    commands = heroku.read_procfile(project)
    if commands:
        draft.guesses.append(f"The Procfile has the commands: {', '.join(commands)}.")
    commands = commands or frameworks.guess_processes(draft, project)
    if commands:
        _add_extras(draft, project)
        _add_build(draft, project)
    else:
        _add_image(draft, project)
    heroku.add_predeploy(draft, project, manifest)
    for process, command in commands.items():
        _add_process(draft, project, process, command)
    heroku.add_operations(draft, project, manifest)
    frameworks.add_settings(draft, project)
    _add_database(draft, project)
    _add_redis(draft, project)
    _add_dyno(draft, project)
    heroku.warn_of_the_rest(draft, project, manifest)
    if project.has(".env"):
        command = f"loggos secret import {shlex.quote(str(folder / '.env'))} --app {name}"
        draft.warnings.append(f".env is not uploaded. If its values are meant for this cluster, run `{command}`.")
        for kind, variable in ("postgres.", "DATABASE_URL"), ("redis.", "REDIS_URL"):
            if any(table.startswith(kind) for table in draft.tables) and variable in project.text(".env"):
                draft.warnings.append(f"The {variable} in .env would take precedence over the fleet's own: do not import it.")
    try:
        parse_fleet_file(draft.render(), Path(FILE_NAME))
    except InputError as error:
        raise InputError(f"the project's settings give no valid fleet file: {str(error).partition(': ')[2]}") from None
    return draft


def _add_database(draft: Draft, project: Project) -> None:
    if not any(map(project.requires, _OTHER_DRIVERS)):
        draft.propose_database()


def _add_redis(draft: Draft, project: Project) -> None:
    """Propose a Redis if the code or app.json needs its URL, a requirement needs a server, or Compose runs one."""
    images = " ".join(re.findall(r"(?m)^\s*image: *(\S+)", "\n".join(map(project.text, _COMPOSE_FILES))))
    is_read = bool(draft.withdraw_secret("REDIS_URL"))
    is_needed = is_read or any(map(project.requires, _REDIS_CLIENTS)) or re.search(r"\b(redis|valkey)(?![\w/-])", images)
    if not is_needed or draft.get("defaults.env", "REDIS_URL"):
        return
    name = "redis-server" if "service.redis" in draft.tables else "redis"
    draft.use(name, "REDIS_URL")
    draft.put(f"redis.{name}", "replicas", 1, "with 3, Redis outlasts the loss of a node")
    other = f"To keep another, remove it, also from `uses`, and run `loggos secret set REDIS_URL --app {draft.name}`"
    draft.guesses.append(f"[redis.{name}] provides $REDIS_URL. It needs Redis or Valkey on the nodes. {other}.")
    if "rabbitmq" not in images and draft.withdraw_secret("CELERY_BROKER_URL"):
        draft.add_variable("CELERY_BROKER_URL", "${REDIS_URL}", "Celery's queue is in that Redis")
    elif not is_read:
        draft.warnings.append("The project uses Redis, but its code does not seem to read $REDIS_URL: make it connect there.")


def _add_extras(draft: Draft, project: Project) -> None:
    source = application_source(project.folder.resolve())
    if source is None or source.name not in SOURCES_WITH_EXTRAS:
        return
    file = Path(os.path.relpath(source, project.folder.resolve())).as_posix()
    names = sorted({extra.name for extra in declared_extras(project.folder)} - {"dev", "test", "tests", "docs", "lint"})
    if chosen := ",".join(name for name in names if name in _PRODUCTION_EXTRAS):
        draft.put("defaults", "requirements", f"{file}[{chosen}]", "with these extras or dependency groups")
        draft.guesses.append(f"Production needs these optional requirements of pyproject.toml: {chosen}.")
    if others := ", ".join(name for name in names if name not in _PRODUCTION_EXTRAS):
        draft.guesses.append(f'These extras or groups are not needed: {others}. Add one with `requirements = "{file}[NAME]"`.')


def _add_build(draft: Draft, project: Project) -> None:
    _add_hook(draft, project, "bin/pre_compile")
    frameworks.add_static_files(draft, project)
    _add_hook(draft, project, "bin/post_compile")
    if project.has("Dockerfile"):
        draft.guesses.append("The project runs from its folder, without its Dockerfile. To run an image, set `image`.")


def _add_hook(draft: Draft, project: Project, hook: str) -> None:
    if script := project.text(hook):
        draft.append_command("build", f"chmod +x {hook} && {hook}" if script.startswith("#!") else f"bash {hook}")
        draft.guesses.append(f"The build runs {hook}, after the requirements are installed.")
        if re.search(r"(?m)^[^#\n]*\bmigrate\b", script):
            draft.warnings.append(f"{hook} runs migrations, but a build runs on each node: move them to `release`.")


def _add_image(draft: Draft, project: Project) -> None:
    if not project.has("Dockerfile"):
        example = "web: python app.py"
        raise InputError(f"found nothing to run in {project.folder.resolve()}: add a Procfile with a line such as `{example}`")
    draft.put("defaults", "image", IMAGE_ARCHIVE, "built from the Dockerfile")
    draft.put(f"service.{WEB}", "route", draft.host, "the host name that the proxy sends here")
    draft.guesses.append("The image of the Dockerfile is a web server, on $PORT or on a port that it exposes.")
    draft.steps.append(shlex.join(["docker", "build", "-t", draft.name, str(project.folder)]))
    draft.steps.append(shlex.join(["docker", "save", "-o", str(project.folder / IMAGE_ARCHIVE), draft.name]))


def _add_process(draft: Draft, project: Project, name: str, written: str) -> None:
    command = adapted(draft, project, written)
    bound = bound_to_port(command) if name == WEB else None
    command = bound or command
    if project.has(".profile"):
        command = f"source .profile; {command}"
    if re.search(r"(^|[;&] *)source |\[\[ |<\(|&>", command):  # Heroku's shell is bash.
        command = f"bash -c {shlex.quote(command)}"
    if command != written:
        purpose = "to listen on $LOGGOS_HOST and $PORT" if bound else "to the fleet: compare it with yours"
        draft.guesses.append(f"The command of {name} is adapted {purpose}.")
    if name == RELEASE:
        draft.append_command(RELEASE, command)
        return
    table = f"service.{name}"
    draft.put(table, "command", command)
    if name == WEB:
        _add_web(draft, project, command, is_bound=bound is not None)
        return
    draft.put(table, "healthy_after", "20s", "a crash within this time reverts a release; keep it above the time to start")
    is_scheduler = bool(_SCHEDULER_NAME.search(name) or _SCHEDULER_COMMAND.search(command))
    if is_scheduler:
        draft.put(table, "singleton", True, "never two at once, not even during a release")
        draft.guesses.append(f"{name} schedules jobs, so it is a singleton.")
    if not is_scheduler or " worker" in command:
        draft.put(table, "stop_timeout", "10m", "make this longer than any job")
        draft.guesses.append(f"{name} runs jobs, so it gets 10 minutes to finish them when it is replaced.")
    if "huey" in command:
        draft.put(table, "stop_signal", "SIGINT", "on SIGTERM, huey interrupts its jobs")


def _add_web(draft: Draft, project: Project, command: str, *, is_bound: bool) -> None:
    table = f"service.{WEB}"
    draft.put(table, "route", draft.host, "the host name that the proxy sends here")
    draft.put(table, "replicas", 1, "with 2, the site outlasts the loss of a node")
    draft.put(table, "ready", "tcp", 'a path, such as "/health", also finds a release that cannot respond')
    draft.put(table, "stop_timeout", "30s")
    if re.search(";|&&", command):
        draft.put(table, "start_timeout", "5m", "the command has steps before the server starts")
    draft.guesses.append(f"{WEB} gets the requests for {draft.host}.")
    for path, _ in project.search(_SOCKETS_IN_MEMORY):
        draft.put(table, "replicas", 1, "more need a message queue between them")
        draft.add_variable("WEB_CONCURRENCY", "1", "a process knows only its own WebSocket clients")
        draft.guesses.append(f"{path} keeps WebSocket clients in memory, so {WEB} should have one process.")
        break
    # With several processes, uvicorn kills each that takes 5 s to start. On a busy node, none would ever serve.
    is_uvicorn = re.search(r"\b(uvicorn|fastapi run) ", command)
    draft.add_variable("WEB_CONCURRENCY", "1" if is_uvicorn else "2", "the processes of gunicorn or uvicorn in each replica")
    draft.add_variable("FORWARDED_ALLOW_IPS", "*", "they accept X-Forwarded-Proto from the proxy of any node")
    names_loopback = re.search(r"localhost|127\.0\.0\.1", command)
    if not is_bound and (names_loopback or not re.search(r"\$\{?PORT\b", command)):
        draft.warnings.append(f"Check that {WEB} listens on $PORT, at $LOGGOS_HOST or 0.0.0.0. If its port is fixed, set `port`.")
    if re.search(r" migrate\b| db upgrade\b|\balembic upgrade\b", command):
        draft.warnings.append(f"Each replica of {WEB} runs the migrations. Move them to `release` before you add replicas.")


def _add_dyno(draft: Draft, project: Project) -> None:
    """Set $DYNO for code that takes it as the sign of production, which usually turns on a redirect to HTTPS."""
    for path, _ in project.search(r"""["']DYNO["']"""):
        if f".{draft.host}".endswith(".localhost"):
            draft.warnings.append(f"{path} detects Heroku by $DYNO, which is not set for a local host. Set it for production.")
            return
        draft.add_variable("DYNO", "run.1", f"{path} reads it")
        for table in [each for each in draft.tables if each.startswith("service.")]:
            draft.put(table, "env.DYNO", f"{table.removeprefix('service.')}.1")
        draft.guesses.append(f"{path} detects Heroku by $DYNO, so that is set. Its settings for Heroku may need HTTPS.")
        return
