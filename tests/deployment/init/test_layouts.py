"""What `loggos fleet init` makes of Node.js, Go, frontends and subfolders."""

import json

import pytest

from loggos.base.errors import InputError
from loggos.fleet.code.toolchains import program_folders, registry_settings
from loggos.fleet.runner.missing_programs import missing_program
from tests.deployment.init.test_init import DJANGO, HOST, drafted
from tests.fleet.code.projects import write_files


def package(*dependencies, **scripts):
    return json.dumps({"scripts": scripts, "dependencies": dict.fromkeys(dependencies, "*")})


def within(folder, files):
    return {f"{folder}/{name}": text for name, text in files.items()}


def go_main(body):
    return f"package main\n\nfunc main() {{\n{body}\n}}"


API = {"app/main.py": "from fastapi import FastAPI\napp = FastAPI()\nPREFIX = '/api/v1'", "requirements.txt": "uvicorn"}
VITE = {"package.json": package("vite", build="vite build", start="vite"), "index.html": ""}
EXPRESS = {"package.json": package("express", build="tsc", start="node a.js"), "a.js": "app.listen(process.env.PORT)"}
GO = {"go.mod": "module example.org/shop/v2\n\ngo 1.22", "go.sum": ""}


def test_a_server_in_a_subfolder_is_uploaded_alone(tmp_path):
    file, draft = drafted(tmp_path, within("backend", API | {"requirements.txt": "fastapi"}))
    assert (file["defaults"]["code"], file["service"]["web"]["command"]) == ("backend", f"uvicorn {HOST} app.main:app")
    assert file["defaults"]["packages"] == ["uvicorn[standard]"] and not draft.files


def test_a_workspace_builds_its_frontend_into_its_server(tmp_path):
    member = {"pyproject.toml": "[project]\ndependencies = ['uvicorn']", "scripts/prestart.sh": "alembic upgrade head"}
    root = {"pyproject.toml": "[tool.uv.workspace]\nmembers = ['backend']", "uv.lock": "", "bun.lock": ""}
    frontend = VITE | {"vite.config.ts": "outDir: '../backend/app/pages'"}
    files = root | within("backend", API | member) | within("frontend", frontend) | {"package.json": '{"workspaces": []}'}
    file, _ = drafted(tmp_path, files)
    assert file["application"]["build"].startswith("cd frontend && npx --yes bun@1 install && ")
    assert file["application"]["release"] == "cd backend && PYTHONPATH=. bash -e scripts/prestart.sh"
    assert (file["defaults"]["requirements"], list(file["service"])) == ("uv.lock", ["web"])


def test_a_frontend_that_the_server_does_not_serve_gets_a_service(tmp_path):
    frontend = VITE | {"a.ts": "import.meta.env.VITE_API_URL", ".env": "VITE_API_URL=http://localhost:8000/api"}
    file, _ = drafted(tmp_path, within("server", API) | within("client", frontend), "shop.org")
    assert {name: each["route"] for name, each in file["service"].items()} == {"web": ["shop.org/api"], "frontend": "shop.org"}
    assert file["defaults"]["env"]["VITE_API_URL"] == "/api"
    site = file["service"]["frontend"]
    assert site["code"] == "client" and "npm run build" in site["build"] and "build" not in file["application"]


def test_assets_are_built_before_django_collects_them(tmp_path):
    file, draft = drafted(tmp_path, DJANGO | {"package.json": package("webpack", build="webpack"), "node_modules/a/b.py": ""})
    steps = file["application"]["build"].split(" && ")
    assert steps[1:] == ["npm run build", "rm -rf node_modules", "python manage.py collectstatic --noinput"]
    assert draft.files == {".loggosignore": "node_modules\n"}


@pytest.mark.parametrize(
    ("lock", "text", "install"),
    [
        ("package-lock.json", "", "npm install --include=dev"),
        ("pnpm-lock.yaml", "lockfileVersion: '6.0'", "pnpm@8 install --prod=false"),
        ("yarn.lock", "# yarn lockfile v1", "yarn@1 install --production=false"),
        ("yarn.lock", "__metadata:", "@yarnpkg/cli-dist@4 yarn install"),
    ],
)
def test_the_lock_chooses_the_package_manager(tmp_path, lock, text, install):
    file, draft = drafted(tmp_path, EXPRESS | {lock: text, ".nvmrc": "22\n"})
    assert file["application"]["build"].split(" && ")[0].endswith(install) and file["application"]["build"].endswith("run build")
    assert "# Every node needs Node.js 22" in draft.render() and not draft.warnings


@pytest.mark.parametrize(
    ("files", "command"),
    [
        (EXPRESS, "npm run start"),
        (EXPRESS | {"package.json": package("express")}, "node a.js"),
        ({"package.json": package("next", build="next build", start="next dev")}, "npx next start --port $PORT"),
        (VITE, f".file-server/node_modules/.bin/sirv dist --single --etag --quiet {HOST}"),
        (GO | {"main.go": go_main('http.ListenAndServe(":"+os.Getenv("PORT"), nil)')}, "bin/shop"),
        (GO | {"main.go": go_main(""), "Procfile": "web: shop -v"}, "bin/shop -v"),
        (GO | {"cmd/a/a.go": go_main(""), "cmd/b/b.go": go_main('flag.Int("port", 1)\nListenAndServe')}, "bin/b --port $PORT"),
        (GO | {"main.go": go_main('ListenAndServe(os.Getenv("HTTP_ADDR"))')}, "HTTP_ADDR=$LOGGOS_BIND_HOST:$PORT bin/shop"),
        ({"requirements.txt": "streamlit", "a.py": "import streamlit", "Home.py": "import streamlit"}, "$PORT Home.py --server"),
        ({"a.py": "import gradio\ndemo.launch()"}, "GRADIO_SERVER_PORT=$PORT python a.py"),
        ({"requirements.txt": "dash\ngunicorn", "a.py": "import dash\nserver = app.server"}, "$PORT a:server"),
        ({"requirements.txt": "uvicorn", "app/main.py": "import crud\napp = FastAPI()", "app/crud.py": ""}, "$PORT main:app"),
    ],
)
def test_each_kind_of_server_listens_on_the_port(tmp_path, files, command):
    web = drafted(tmp_path, files)[0]["service"]["web"]
    assert command in web["command"] and "port" not in web


@pytest.mark.parametrize(("address", "port", "warning"), [('":8080"', 8080, "is fixed"), ("where()", None, "Cannot tell")])
def test_a_port_that_cannot_be_passed_is_named(tmp_path, address, port, warning):
    file, draft = drafted(tmp_path, GO | {"main.go": go_main(f"http.ListenAndServe({address}, nil)")})
    assert file["service"]["web"].get("port") == port and warning in draft.warnings[0]


def test_a_site_for_a_subpath_is_built_for_the_root(tmp_path):
    file, _ = drafted(tmp_path, VITE | {"vite.config.js": "base: '/shop/'"})
    assert "npm run build -- --base=/ && " in file["application"]["build"]


def test_a_server_runs_in_the_folder_that_has_its_pages(tmp_path):
    files = {"site/main.py": "app = FastAPI()\nStaticFiles(directory='static')", "site/static/a.css": ""}
    assert drafted(tmp_path, files)[0]["service"]["web"]["command"] == f"cd site && uvicorn {HOST} main:app"


def test_a_broken_package_file_is_named(tmp_path):
    with pytest.raises(InputError, match=r"package\.json cannot be read"):
        drafted(tmp_path, {"package.json": "[1"})


@pytest.mark.parametrize(
    ("output", "said"),
    [
        ("/bin/sh: 1: npm: not found\n", "apt install nodejs npm"),
        ("bash: line 1: go: command not found", "go.dev"),
        ("/usr/bin/env: \u2018node\u2019: No such file or directory", "Node.js from nodejs.org"),
        ("error: command 'x86_64-linux-gnu-gcc' failed: No such file or directory", "build-essential"),
        ("Error: pg_config executable not found.", "libpq-dev"),
        ("sh: 1: vite: not found\nnpm error", "vite was not found"),
    ],
)
def test_a_missing_program_is_named_with_its_package(output, said):
    assert said in missing_program(output) and not missing_program("GET /a: 404: not found")


def test_a_build_gets_the_machines_programs_and_registries(tmp_path):
    files = {".npmrc": "registry=http://npm.test/\nfund=false", ".config/go/env": "GOPROXY=http://go.test", "nvm/node": ""}
    (write_files(tmp_path, files) / "nvm/node").chmod(0o755)
    settings = registry_settings({"HOME": str(tmp_path), "GOFLAGS": "-v", "TOKEN": "a"})
    assert settings.items() >= {"npm_config_registry": "http://npm.test/", "GOPROXY": "http://go.test", "GOFLAGS": "-v"}.items()
    assert not settings.keys() & {"TOKEN", "npm_config_fund"}
    assert program_folders(["/a", "/b"], {"PATH": str(tmp_path / "nvm")}) == ["/a", "/usr/local/go/bin", "/b", f"{tmp_path}/nvm"]


def test_a_server_that_renders_pages_gets_the_address_of_the_api(tmp_path):
    frontend = {"package.json": package("next", build="next build"), "a.ts": "fetch(process.env.API_URL)"}
    frontend[".env.example"] = "API_URL=http://localhost:8000/v1"
    file, _ = drafted(tmp_path, within("server", API) | within("client", frontend))
    service = file["service"]["frontend"]
    assert (service["uses"][-1], service["env"]) == ("web", {"API_URL": "http://${WEB_ADDRESS}/v1"})


def test_variables_may_begin_with_the_name_of_the_project(tmp_path):
    settings = """type Settings struct {
        Relay int `env:"TALLY_SMTP_PORT"`
        Port int `default:"3000" env:"TALLY_PORT"`
        Bind string `env:"TALLY_LISTEN_IP" envDefault:"127.0.0.1"`
        Site string `default:"http://localhost:3000" env:"TALLY_PUBLIC_URL"`
        Key string `env:"TALLY_SECRET_KEY"`
    }"""
    profiler = 'http.ListenAndServe("127.0.0.1:6060", nil)\nserver.ListenAndServe()'
    file, draft = drafted(tmp_path, {"go.mod": "module a.org/b/tally/v2", "main.go": go_main(profiler), "settings.go": settings})
    assert file["service"]["web"]["command"] == "TALLY_PORT=$PORT TALLY_LISTEN_IP=$LOGGOS_HOST bin/tally"
    assert file["defaults"]["env"]["TALLY_PUBLIC_URL"] == draft.origin and not draft.warnings
    assert draft.steps == ["loggos secret set TALLY_SECRET_KEY --app shop --generate"]


@pytest.mark.parametrize(("choice", "driver"), [("env.DB_CLIENT", "pg"), ("settings.kind", None)])
def test_a_project_that_also_has_sqlite_is_switched_to_postgres_by_its_variable(tmp_path, choice, driver):
    code = f"app.listen(env.PORT); open({choice} || 'sqlite3', env.DB_HOST); link(env.SITE_DOMAIN || 'localhost:3000')"
    file, _ = drafted(tmp_path, {"package.json": package("express", "pg", "knex", start="node a.js"), "a.js": code}, "a.org")
    assert (file["defaults"]["env"].get("DB_CLIENT"), file["defaults"]["env"]["SITE_DOMAIN"]) == (driver, "a.org")


@pytest.mark.parametrize(
    ("driver", "variable", "settings"),
    [
        ("pg", "DATABASE_URL", {}),
        ("pg", "DB_HOST", {"PGPORT": "${DB_PORT}", "PGSSLMODE": "${DB_TLS_MODE}"}),
        ("postgres", "DATABASE_URL", {"DATABASE_URL": "postgresql://${DB_USER}:${DB_PASSWORD}@${DB_ADDRESS}/${DB_NAME}"}),
    ],
)
def test_a_node_project_gets_only_the_tls_settings_that_its_driver_reads(tmp_path, driver, variable, settings):
    code = f"app.listen(process.env.PORT); open(process.env.{variable})"
    file, _ = drafted(tmp_path, {"package.json": package("express", driver, start="node a.js"), "a.js": code})
    written = file["defaults"].get("env", {})
    assert {name: value for name, value in written.items() if "${DB_" in value} == settings
    assert "NODE_EXTRA_CA_CERTS" not in str(file)


def test_packages_are_installed_for_a_server_that_takes_files_from_them(tmp_path):
    files = {"package.json": package("bootstrap"), "site_/static.py": "STATICFILES_DIRS = ['node_modules/bootstrap']"}
    file, _ = drafted(tmp_path, DJANGO | files)
    assert file["application"]["build"] == "npm install --include=dev && python manage.py collectstatic --noinput"
