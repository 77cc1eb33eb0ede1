"""`fleet init` takes what a project declares for other platforms, and accounts for each process."""

import pytest

from loggos.base.errors import InputError
from loggos.deployment.init.dockerfile import VALUE_CHARS_MAX, read_dockerfile
from loggos.deployment.init.project import Project
from tests.deployment.init.test_init import BIND, HOST, drafted
from tests.fleet.code.projects import write_files

SHOP = {
    "requirements.txt": "flask\ngunicorn\nuvicorn\narq\ncelery",
    "shop/__init__.py": "",
    "shop/app.py": "def create_app():\n    return Flask(__name__)",
    "shop/jobs.py": "",
    "db/env.py": "app = create_app()",
}
IMAGE = "FROM python:3.11\nWORKDIR /code\nCOPY . .\n"
DOCKER = SHOP | {"Dockerfile": f'{IMAGE}CMD ["gunicorn", "-b", "0.0.0.0:8000", "shop.app:create_app()"]'}
WEB = f"gunicorn {BIND} 'shop.app:create_app()'"


def commands(file):
    return {name: service.get("command") for name, service in file["service"].items()}


def line_about(draft, name):
    (line,) = [each for each in (*draft.read, *draft.left_out) if f" {name} of " in each]
    return line


@pytest.mark.parametrize(
    "ending",
    [
        'CMD ["uvicorn", "shop.app:app", "--host", "0.0.0.0", "--reload"]',
        "cmd uvicorn \\\n # a comment\n shop.app:app --port 80",
        'ENTRYPOINT ["/usr/bin/tini", "--", "/opt/venv/bin/uvicorn"]\nCMD ["shop.app:app"]',
        'ENTRYPOINT uvicorn shop.app:app\nCMD ["--help"]',
        "ENV TARGET=shop.app:app\nRUN echo $((1<<n)) <<<word\nRUN <<EOF\nCMD false\nEOF\nCMD uvicorn $TARGET",
        'FROM python AS base\nCOPY . .\nCMD ["python"]\nFROM base\nENTRYPOINT ["uvicorn", "shop.app:app"]',
        'CMD ["sh", "-c", "uvicorn shop.app:app --port ${PORT:-80}"]',
        'CMD ["false"]\nFROM python:3.11\nCOPY --from=0 /code /srv\nWORKDIR /srv\nCMD uvicorn shop.app:app',
    ],
)
def test_a_dockerfiles_command_comes_before_a_guess(tmp_path, ending):
    file, draft = drafted(tmp_path, SHOP | {"Dockerfile": (IMAGE + ending).replace("\n", "\r\n")})
    assert commands(file) == {"web": f"uvicorn {HOST} shop.app:app"}
    assert draft.read == ["The command of the Dockerfile is [service.web]."]


def test_the_file_says_which_commands_were_read_and_which_guessed(tmp_path):
    _, draft = drafted(tmp_path, DOCKER | {"shop/tasks.py": "app = Celery('shop')"})
    web, worker = [line for line in draft.render().splitlines() if line.startswith("command")]
    assert web.endswith("# from Dockerfile") and worker.endswith("# guessed")


def test_a_command_runs_in_the_folder_that_is_its_images_working_directory(tmp_path):
    files = {"requirements.txt": "uvicorn", "src/api/main.py": "", "src/api/__init__.py": ""}
    file, _ = drafted(tmp_path, files | {"Dockerfile": "FROM python\nWORKDIR /c\nCOPY src/api /c/api\nCMD uvicorn api.main:app"})
    assert commands(file) == {"web": f"cd src && uvicorn {HOST} api.main:app"}


def test_every_service_of_compose_gets_one_line(tmp_path):
    compose = """
x-app: &app {build: ., restart: always}
services:
  site: {<<: *app, ports: ["80:8000"], depends_on: {setup: {condition: service_completed_successfully}}}
  setup: {build: ., command: python -m shop.jobs migrate}
  Mail_Worker: {<<: *app, command: [arq, shop.jobs.Settings]}
  flower: {<<: *app, command: celery -A shop.jobs flower, ports: [5555]}
  pytest: {<<: *app, command: python -m shop.jobs}
  debug: {<<: *app, command: python -m shop.app, profiles: [tools]}
  cache: {image: "redis:7"}
  front: {image: "nginx:1.27"}
  search: {image: "getmeili/meilisearch"}
"""
    file, draft = drafted(tmp_path, DOCKER | {"compose.yaml": compose})
    assert commands(file) == {"web": WEB, "mail-worker": "arq shop.jobs.Settings"}
    assert file["application"]["release"] == "python -m shop.jobs migrate"
    expected = {
        "site": "is [service.web]",
        "setup": "is the release command",
        "Mail_Worker": "is [service.mail-worker]",
        "flower": "a further server",
        "pytest": "runs tests",
        "debug": "the profile tools",
        "cache": "is [redis.redis]",
        "front": "the fleet's proxy",
        "search": "runs the image getmeili/meilisearch",
    }
    assert [name for name, words in expected.items() if words not in line_about(draft, name)] == []
    assert draft.render().count("# Left out: ") == 5


def test_a_compose_file_for_production_overrides_the_usual_one(tmp_path):
    usual = "services:\n  web: {build: ., command: flask run, ports: [80]}"
    production = "services:\n  web: {command: !override gunicorn shop.app:app, volumes: !reset []}"
    file, _ = drafted(tmp_path, DOCKER | {"docker-compose.yml": usual, "docker-compose.prod.yml": production})
    assert commands(file) == {"web": f"gunicorn {BIND} shop.app:app"}


def test_a_command_for_development_gives_way_to_the_dockerfiles(tmp_path):
    file, draft = drafted(tmp_path, DOCKER | {"compose.yml": "services:\n  web: {build: ., command: flask run, ports: [80]}"})
    assert commands(file) == {"web": WEB} and "meant for development" in line_about(draft, "web")


def test_a_command_of_compose_gets_the_values_of_its_variables(tmp_path):
    compose = """
services:
  flower: {build: ., command: gunicorn shop.jobs:app, ports: [5555]}
  web: {build: ., command: python -m shop.app, ports: [80]}
  mail: {build: ., command: "sh -c 'arq shop.jobs.Settings $$QUEUE'", environment: [QUEUE=mail]}
  pdf: {build: ., command: [arq, shop.jobs.Settings, "${COUNT:-4}", "${MODE}"]}
"""
    file, _ = drafted(tmp_path, DOCKER | {"compose.yaml": compose})
    workers = {"mail": "arq shop.jobs.Settings mail", "pdf": 'arq shop.jobs.Settings 4 "${MODE}"'}
    assert commands(file) == {"web": "python -m shop.app", **workers}


def test_files_that_are_not_read_are_named(tmp_path):
    with pytest.raises(InputError, match=r"found nothing to run.* deploy/compose\.yml may have"):
        drafted(tmp_path, {"requirements.txt": "", "deploy/compose.yml": ""})
    _, draft = drafted(tmp_path, DOCKER | {"worker.Dockerfile": ""})
    assert draft.left_out[-1].startswith("worker.Dockerfile, deploy/compose.yml: not read")


@pytest.mark.parametrize("source", ["build: .", "image: example.org/shop"])
@pytest.mark.parametrize("mount", ["'store:/srv/store:rw'", "{type: volume, source: store, target: /srv/store}"])
def test_a_named_volume_is_reported(tmp_path, source, mount):
    _, draft = drafted(tmp_path, DOCKER | {"compose.yaml": f"services:\n  web: {{{source}, ports: [80], volumes: [{mount}]}}"})
    (line,) = [each for each in (*draft.warnings, *draft.left_out) if "/srv/store" in each]
    assert "$LOGGOS_VOLUME_DATA" in line


def test_only_the_variables_of_one_database_lead_to_it(tmp_path):
    code = "\n".join(f"os.getenv('{name}')" for name in ("SHOP_DB_HOST", "SHOP_DB_NAME", "CATALOG_DB_NAME", "CATALOG_DB_URL"))
    file, _ = drafted(tmp_path, DOCKER | {"shop/db.py": code})
    assert [name for name in file["defaults"]["env"] if "_DB_" in name] == ["SHOP_DB_HOST", "SHOP_DB_NAME"]


def test_fly_chooses_its_dockerfile(tmp_path):
    fly = '[build]\ndockerfile = "Dockerfile.live"\n[[services]]\nprocesses = 3'
    file, _ = drafted(tmp_path, DOCKER | {"fly.toml": fly, "Dockerfile.live": f"{IMAGE}CMD uvicorn shop.app:app"})
    assert commands(file) == {"web": f"uvicorn {HOST} shop.app:app"}


def test_a_procfile_is_complete(tmp_path):
    compose = "services:\n  mailer: {build: ., command: arq shop.jobs.Settings}"
    file, draft = drafted(tmp_path, DOCKER | {"Procfile": "web: gunicorn shop.app:app", "compose.yaml": compose})
    assert list(commands(file)) == ["web"] and "taken from Procfile" in line_about(draft, "mailer")


def test_fly_has_processes_a_release_command_variables_and_a_check(tmp_path):
    fly = """
[processes]
app = "gunicorn shop.app:app"
jobs = "arq shop.jobs.Settings"
[deploy]
release_command = "python -m shop.jobs"
[env]
MODE = "live"
DATA = "/data"
REMAP_SIGTERM = "SIGQUIT"
SUPPORT_EMAIL = "a@example.org"
[http_service]
processes = ["app"]
checks = [{ path = "/up" }]
[mounts]
destination = "/data"
"""
    file, draft = drafted(tmp_path, DOCKER | {"fly.toml": fly})
    assert commands(file) == {"web": f"gunicorn {BIND} shop.app:app", "jobs": "arq shop.jobs.Settings"}
    assert (file["application"]["release"], file["service"]["web"]["ready"]) == ("python -m shop.jobs", "/up")
    assert file["defaults"]["env"].keys() & {"MODE", "DATA", "REMAP_SIGTERM", "SUPPORT_EMAIL"} == {"MODE", "SUPPORT_EMAIL"}
    assert "The variables DATA of fly.toml" in str(draft.left_out) and "keeps data in /data" in str(draft.warnings)


def test_a_project_that_builds_only_as_an_image_is_shown_that_way(tmp_path):
    compose = "services:\n  web: {build: ., ports: [80]}\n  jobs: {build: ., entrypoint: bin/jobs}\n  b: {build: .}"
    file, draft = drafted(tmp_path, {"Dockerfile": 'FROM ruby\nCOPY . .\nCMD ["puma"]', "compose.yaml": compose})
    assert commands(file) == {"web": None, "jobs": "bin/jobs", "b": None} and "image" in file["defaults"]
    assert [step.split()[:2] for step in draft.steps] == [["docker", "build"], ["docker", "save"]]


def test_what_only_the_image_has_is_named(tmp_path):
    steps = 'RUN apt-get install -y ffmpeg libpq5=15 && true\nENTRYPOINT ["./start.sh"]\nCMD gunicorn shop.app:app'
    _, draft = drafted(tmp_path, SHOP | {"Dockerfile": IMAGE + steps, "start.sh": 'exec "$@"'})
    assert "installs: ffmpeg, libpq5." in str(draft.left_out) and "start.sh is not run" in str(draft.warnings)


@pytest.mark.parametrize(
    "files",
    [
        {"Procfile": "worker: REMAP_SIGTERM=SIGQUIT celery -A shop.jobs worker"},
        {"Procfile": "worker: export REMAP_SIGTERM=SIGQUIT && celery -A shop.jobs worker"},
        {"Procfile": "worker: celery -A shop.jobs worker", "app.json": '{"env": {"REMAP_SIGTERM": "SIGQUIT"}}'},
    ],
)
def test_herokus_cold_shutdown_of_celery_is_left_out(tmp_path, files):
    file, draft = drafted(tmp_path, SHOP | files)
    assert "REMAP" not in str(file) and "kill its running jobs" in str(draft.left_out)


@pytest.mark.parametrize("text", ["services: [", "services: 5", "- a", "services: {web: 5}", "[" * 5_000])
def test_a_compose_file_that_is_not_valid_does_not_stop_init(tmp_path, text):
    file, _ = drafted(tmp_path, DOCKER | {"compose.yaml": text})
    assert commands(file) == {"web": WEB}


def test_a_variable_of_a_dockerfile_cannot_double_for_ever(tmp_path):
    write_files(tmp_path, {"Dockerfile": "FROM a\nENV A=x\n" + "ENV A=$A$A\n" * 100})
    assert len(read_dockerfile(Project(tmp_path)).variables["A"]) == VALUE_CHARS_MAX
