"""Files of secrets are not uploaded with the code."""

import os
import subprocess
import sys

import pytest

from loggos.fleet.code.folder import list_folder
from tests.fleet.code.projects import write_files
from tests.fleet.fleet_file.test_commit import git

KEY = "-----BEGIN {0}-----\n{1}\n-----END {0}-----\n".format("PRIVATE KEY", "A" * 64)
SECRETS = {
    **dict.fromkeys(["prod.env", "deploy/Staging.ENV", ".env.production", ".env-live", ".envrc", "backup-passphrase.txt"], "A=1"),
    **dict.fromkeys(["tls/site.key", "tls/both.pem", "deploy_key", "example.pem"], KEY),
    ".streamlit/secrets.toml": "a = 1",
    "account.json": '{"private_key": "' + KEY.replace("\n", "\\n") + '"}',
    "conf/credentials": f"[default]\naws_secret_access_key = {'A' * 40}\n",
    "ci.toml": 'cluster = ["a:1"]\nuser = "ci"\nsecret = "s"\nca = """x"""\n',
    ".npmrc": "//registry.example.org/:_authToken=abc\n",
}
CODE = {
    **dict.fromkeys([".env.example", ".env.production.sample", "example.env", "migrations/env.py", "vite.env.d.ts"], "A=1"),
    **dict.fromkeys(["secrets.py", "passphrase/__init__.py", "tests/test_keys.py"], KEY),
    "tls/ca.pem": KEY.replace("PRIVATE KEY", "CERTIFICATE"),
    "web/.npmrc": "//registry.example.org/:_authToken=${NPM_TOKEN}\n",
}


def uploaded(folder):
    notes = []
    return {each.name for each in list_folder(folder, report=notes.append)} - {".loggosignore"}, notes


@pytest.mark.parametrize("is_tracked", [False, True])
def test_each_file_of_secrets_is_held_back_and_named_with_a_line_that_includes_it(tmp_path, is_tracked):
    write_files(tmp_path, SECRETS | CODE)
    if is_tracked:
        git(tmp_path, "init")
        git(tmp_path, "add", "--force", ".")
    names, notes = uploaded(tmp_path)
    assert names == CODE.keys()
    assert {note.split()[1] for note in notes} == SECRETS.keys()
    (tmp_path / ".loggosignore").write_text("\n".join(note.split("add the line ")[1].split()[0] for note in notes))
    assert uploaded(tmp_path) == ({*SECRETS, *CODE}, [])


@pytest.mark.parametrize("lines", ["!deploy/", "!*", "!deploy/**"])
def test_including_a_folder_does_not_include_its_secrets(tmp_path, lines):
    write_files(tmp_path, {".loggosignore": lines, "deploy/prod.env": "A=1", "deploy/run.sh": ""})
    assert uploaded(tmp_path)[0] == {"deploy/run.sh"}


@pytest.mark.slow
def test_a_file_from_which_a_command_has_read_secrets_is_held_back(tmp_path):
    folder = write_files(tmp_path / "app", dict.fromkeys(["values.txt", "token", "piped.txt", "words", "app.py"], "A=1"))
    variables = os.environ | {"XDG_STATE_HOME": str(tmp_path / "state")}

    def python(*words, stdin=subprocess.DEVNULL):
        return subprocess.run([sys.executable, *words], cwd=folder, env=variables, stdin=stdin, capture_output=True, check=False)

    # The commands read their files first, and then fail on the application's name.
    python("-m", "loggos", "secret", "import", "values.txt", "--app", "?")
    python("-m", "loggos", "secret", "set", "A", "--file", "token", "--app", "?")
    with (folder / "piped.txt").open() as piped:
        python("-m", "loggos", "secret", "import", "-", "--app", "?", stdin=piped)
    python("-m", "loggos", "backup", "ls", str(tmp_path / "backups"), "--passphrase-file", "words")
    listing = "import pathlib, loggos.fleet.code.folder as f; print(*(each.name for each in f.list_folder(pathlib.Path())))"
    assert python("-c", listing).stdout.split() == [b"app.py"]
