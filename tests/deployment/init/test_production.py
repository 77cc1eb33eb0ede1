"""What `loggos fleet init` adds to a project that was only run for development, and where it runs Django."""

import subprocess
import sys

import pytest

from loggos.fleet.runner.missing_programs import missing_program
from tests.deployment.init.test_init import BIND, DJANGO, drafted
from tests.deployment.init.test_layouts import within
from tests.fleet.code.projects import write_files

FLASK = {"a.py": "app = Flask('a')"}
PROJECT = "[project]\ndependencies = ['flask']\n"
SECURITY = "django.middleware.security.SecurityMiddleware"
BARE = {
    "manage.py": "import django\nos.environ.setdefault('DJANGO_SETTINGS_MODULE', 'site_.settings')",
    "site_/wsgi.py": "application = get_wsgi_application()",
    "site_/settings.py": f"INSTALLED_APPS = ['django.contrib.staticfiles']\nMIDDLEWARE = ('{SECURITY}', 'last')",
    "requirements.txt": "django",
}


@pytest.mark.parametrize(
    ("files", "is_added"),
    [
        ({"requirements.txt": "flask"}, True),
        ({"requirements.txt": "flask", "requirements/dev.txt": "gunicorn"}, True),
        ({"requirements.txt": "-r more.txt", "more.txt": "Gunicorn==23"}, False),
        ({"requirements.txt": "flask", "Procfile": "web: gunicorn a:app"}, True),
        ({"pyproject.toml": PROJECT + "optional-dependencies.web = ['gunicorn']", "uv.lock": ""}, True),
        ({"pyproject.toml": PROJECT + "optional-dependencies.prod = ['gunicorn']", "pdm.lock": ""}, False),
        ({"pyproject.toml": "[tool.poetry.dependencies]\ngunicorn = { optional = true }", "poetry.lock": ""}, True),
        ({"Pipfile": "[packages]\nflask = '*'\n[dev-packages]\ngunicorn = '*'", "Pipfile.lock": "{}"}, True),
    ],
)
def test_a_server_that_production_lacks_is_added(tmp_path, files, is_added):
    file, draft = drafted(tmp_path, FLASK | files)
    assert file["defaults"].get("packages", []) == ["gunicorn"] * is_added
    assert not draft.files and not draft.warnings


@pytest.mark.parametrize(
    ("requirements", "code", "added", "scheme"),
    [
        ("django", "", ["psycopg2-binary"], ""),
        ("django\npsycopg[c]", "", None, ""),
        ("sqlalchemy", "", ["psycopg2-binary"], "postgresql+psycopg2"),
        ("sqlmodel", "create_async_engine(url)", ["asyncpg"], "postgresql+asyncpg"),
        ("flask", "import psycopg", ["psycopg[binary]"], ""),
        ("flask", "", None, ""),
    ],
)
def test_a_driver_that_production_lacks_is_added(tmp_path, requirements, code, added, scheme):
    files = {"Procfile": "web: serve", "a.py": f"url = os.environ['DATABASE_URL']\n{code}", "requirements.txt": requirements}
    defaults = drafted(tmp_path, files)[0]["defaults"]
    assert (defaults.get("packages"), defaults["env"].get("DATABASE_URL", "").partition(":")[0]) == (added, scheme)


@pytest.mark.parametrize(("more", "uses_finders"), [("", True), ("\nSTATIC_ROOT = 's'", False)])
def test_settings_of_its_own_serve_the_static_files(tmp_path, more, uses_finders):
    file, draft = drafted(tmp_path, BARE | {"site_/settings.py": BARE["site_/settings.py"] + more})
    assert file["defaults"]["packages"] == ["gunicorn", "whitenoise"] and not draft.warnings
    module = file["defaults"]["env"]["DJANGO_SETTINGS_MODULE"]
    code = f"from {module} import *; print(*MIDDLEWARE, *INSTALLED_APPS, 'WHITENOISE_USE_FINDERS' in dir())"
    words = subprocess.check_output([sys.executable, "-BSc", code], cwd=write_files(tmp_path, draft.files), text=True).split()
    middleware = [SECURITY, "whitenoise.middleware.WhiteNoiseMiddleware", "last"]
    assert words == [*middleware, "django.contrib.staticfiles", str(uses_finders)]
    again, second = drafted(tmp_path, {})
    assert again == file and not second.files


@pytest.mark.parametrize("line", ["os.environ['DJANGO_SETTINGS_MODULE'] = 'a'", "from configurations import Configuration"])
def test_settings_that_cannot_be_replaced_get_a_warning(tmp_path, line):
    _, draft = drafted(tmp_path, BARE | {"site_/more.py": line})
    assert not draft.files and "add WhiteNoise" in str(draft.warnings)


def test_django_runs_from_the_folder_of_manage_py(tmp_path):
    code = {name: text for name, text in DJANGO.items() if name.endswith(".py")}
    file, _ = drafted(tmp_path, within("web", code) | {"requirements.txt": DJANGO["requirements.txt"]})
    assert file["application"]["build"] == "cd web && python manage.py collectstatic --noinput"
    assert file["application"]["release"] == "cd web && python manage.py migrate --noinput"
    assert file["service"]["web"]["command"] == f"cd web && gunicorn {BIND} site_.wsgi:application"
    assert file["service"]["worker"]["command"].startswith("cd web && celery --app site_.celery:app")
    assert "PYTHONPATH" not in file["defaults"]["env"]


@pytest.mark.parametrize(
    ("files", "start"),
    [
        ({"Makefile": "run:\n\tpython web/manage.py runserver"}, "python web/manage.py"),
        ({"Procfile": "web: gunicorn --pythonpath web site_.wsgi"}, "python web/manage.py"),
        ({"Procfile": "web: gunicorn --chdir web site_.wsgi"}, "cd web && python manage.py"),
    ],
)
def test_django_runs_where_the_project_runs_it(tmp_path, files, start):
    code = {name: text for name, text in DJANGO.items() if name.endswith(".py")}
    file, _ = drafted(tmp_path, within("web", code) | {"requirements.txt": "django"} | files)
    assert file["application"]["build"].startswith(start)


@pytest.mark.parametrize(
    ("output", "advice"),
    [
        ("go: go.mod requires go >= 1.99 (running go 1.26.8; GOTOOLCHAIN=local)", 'set GOTOOLCHAIN = "auto"'),
        ("go: downloading go1.99 (linux/amd64)\ngo: download go1.99 for linux/amd64: toolchain not available", "not available"),
    ],
)
def test_a_later_go_is_named_with_what_to_do(output, advice):
    message = missing_program(output)
    assert message.startswith("Go 1.99 is needed") and advice in message and "install it on every node" in message
