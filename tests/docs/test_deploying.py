"""The commands and the workflow of docs/guides/deploying.md run on a secured cluster, with the application in shop/."""

import json
import re
import shutil
import textwrap
from pathlib import Path

import pytest

from tests.cli.kit import variables
from tests.databases.postgres import programs
from tests.databases.postgres.kit import needs_postgres
from tests.docs.procedures.pages import DOCS, block
from tests.docs.terminal import terminal
from tests.docs.test_examples import needs_curl
from tests.waiting import wait_for

PAGE = "guides/deploying.md"
COMMIT = "git add -A; git -c user.name=Ann -c user.email=ann@example.org commit -qm"
WAIT_S = 600
needs_jq = pytest.mark.skipif(shutil.which("jq") is None, reason="jq is not installed")


def steps():
    """Return the scripts of the workflow's named steps."""
    found = re.findall(r"- name: (.+)\n(?:.+\n)*? +run: \|\n((?: {10}.+\n)+)", block(PAGE, "name: deploy"))
    return {name: textwrap.dedent(script) for name, script in found}


def test_no_script_of_the_workflow_has_an_expression():
    assert list(steps()) == ["Sign in", "Release", "Preview", "Remove the preview"]
    assert "${{" not in "".join([*steps().values(), *re.findall("run: .*", block(PAGE, "name: deploy"))])


class Reader:
    """Works in a checkout of the application, as the administrator or as a job of CI."""

    def __init__(self, shell):
        self.shell = shell
        self.blocks = re.findall(r"^```sh\n(.*?)^```", (DOCS / PAGE).read_text("utf-8"), re.M | re.S)
        shutil.copytree(Path(__file__).with_name("shop"), shell.directory, dirs_exist_ok=True)
        (shell.directory / "fleet.toml").write_text(block(PAGE, "[env.staging]"))
        (shell.directory / ".gitignore").write_text("*.profile\nexample.sh\n")
        shell.variables["LOGGOS_PROFILE"] = str(shell.home / "loggos-data/admin.profile")
        self.run(f"git init -q; {COMMIT} First")

    def run(self, script):
        """Return both streams of a script, whose last command must succeed."""
        wrapped = f'if output=$({{\n{script}\n}} 2>&1); then echo "$output"; else echo "$output" >&2; exit 1; fi'
        output = self.shell(wrapped, timeout_s=WAIT_S)
        print(f"$ {script}\n{output}")
        return output

    def follow(self):
        return self.run(" &&\n".join(filter(None, self.blocks.pop(0).splitlines())))

    def job(self, user, script, branch=""):
        """Run a script after the step that signs in."""
        settings = f"export RUNNER_TEMP=.. GITHUB_ENV=../github.env BRANCH='{branch}' PROFILE=\"$(cat {user}.profile)\""
        lines = [settings, *steps()["Sign in"].splitlines(), "export $(cat ../github.env)", *script.splitlines()]
        return self.run(" &&\n".join(filter(None, (re.sub(r"(^| +)# .*", "", line) for line in lines))))

    def visit(self, host):
        return json.loads(self.shell(f"curl -fsS --retry 20 --retry-all-errors -H 'Host: {host}' http://127.0.0.1:8000/"))

    def applications(self):
        return [each["name"] for each in json.loads(self.shell("loggos fleet apps --json"))["applications"]]

    def remains_of(self, name):
        listed = self.shell("loggos fleet apps; loggos volume ls; loggos secret ls; loggos fs ls /")
        return [line for line in listed.splitlines() if name in line]


def deploy_by_hand(reader):
    assert "shop-staging is the environment staging of shop" in reader.follow()
    staging = reader.visit("staging.example.org")
    assert (staging["CSRF_TRUSTED_ORIGINS"], staging["rows"]) == ("https://staging.example.org", ["staging.example.org"])
    assert staging["AWS_STORAGE_BUCKET_NAME"] == "shop-uploads-staging"

    reader.run("rm app.py build.py migrate.py")
    assert re.search("shop builds the code of shop-staging again, .*ALLOWED_HOSTS", reader.follow())
    reader.run("git checkout -q .")
    production = reader.visit("shop.example.org")
    assert {name for name in staging if production[name] == staging[name]} == {"LOGGOS_COMMIT"}
    assert production["build"].startswith("shop.example.org ")
    assert production["rows"] == ["shop.example.org"] and "shop.newsletter" in reader.run("loggos fleet ls")

    listed = reader.follow()
    assert re.search(r"shop-preview-pr-123 .* preview of shop +in (3 ?d|2 ?d|7[12] ?h).* pr-123.preview.example.org", listed)
    preview = reader.visit("pr-123.preview.example.org")
    assert preview["rows"] == ["pr-123.preview.example.org"]
    assert preview["SECRET_KEY"] not in (None, staging["SECRET_KEY"], production["SECRET_KEY"])
    assert len(reader.remains_of("shop-preview-pr-123")) >= 5
    reader.follow()
    assert reader.remains_of("shop-preview-pr-123") == []
    return production


def deploy_from_ci(reader, before):
    reader.follow()
    reader.run(f"echo '# changed' >> app.py; {COMMIT} Second")
    reader.job("ci", steps()["Release"])
    after = reader.visit("shop.example.org")
    assert after["build"] != before["build"] and after["build"].startswith("shop.example.org ")
    assert after["LOGGOS_COMMIT"] == reader.run("git rev-parse HEAD").strip()
    assert "promote shop-staging release 2" in reader.run("loggos fleet releases shop")
    for command in "apply", "apply --env staging --preview a", "promote staging", "destroy shop --confirm shop":
        assert "ci-preview may not" in reader.job("ci-preview", f"! loggos fleet {command}")

    output = reader.job("ci-preview", steps()["Preview"], "Feature/Login_2")
    label = re.search(r"shop-preview-(feature-login-2-\w+)", output)[1]
    assert reader.visit(f"{label}.preview.example.org")["SECRET_KEY"]
    for _ in "closed", "closed after its expiry":
        reader.job("ci-preview", steps()["Remove the preview"], "Feature/Login_2")
    assert reader.remains_of(label) == []

    reader.job("ci-preview", "loggos fleet apply --preview brief")
    reader.job("ci-preview", "loggos fleet apply --preview brief --expires 1s --detach")
    wait_for(lambda: not reader.remains_of("shop-preview-brief"), "the preview's expiry", WAIT_S)
    assert reader.applications() == ["shop", "shop-staging"] and reader.blocks == []
    assert reader.visit("shop.example.org") == after


@needs_postgres
@needs_curl
@needs_jq
@pytest.mark.process
@pytest.mark.full
@pytest.mark.timeout(1800)
def test_staging_previews_and_promotion_by_hand_and_from_ci(tmp_path):
    (project := tmp_path / "shop").mkdir()
    with variables(PIP_NO_INDEX="1", PIP_FIND_LINKS=str(programs.wheels())), terminal(project, "--secure") as shell:
        reader = Reader(shell)
        deploy_from_ci(reader, deploy_by_hand(reader))
