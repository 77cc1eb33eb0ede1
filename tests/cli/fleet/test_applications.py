"""The commands on an application, against real nodes."""

import sys

import pytest

from loggos.base.errors import ConfigError
from loggos.client.grants import make_grants
from tests.waiting import wait_for

FILE = """
[application]
name = "diary"
release = "{release}"
[service.site]
command = '{start}; echo "$WORD,${{EMPTY-unset}},${{UV_INDEX_A-unset}},$(cat $LOGGOS_SECRETS/WORD)" > {seen}; exec sleep 600'
env = {{ WORD = "plain" }}
healthy_after = "{trial}"
"""


def test_a_grant_for_an_application_covers_only_its_names():
    (grant, *_) = make_grants("alice", "application", "notes", (), is_exact=False, is_deny=False)
    assert (grant.name, grant.is_prefix) == ("notes.", True)
    with pytest.raises(ConfigError, match="one application's name"):
        make_grants("alice", "application", "notes.web", (), is_exact=False, is_deny=False)


@pytest.mark.process
def test_from_the_first_secret_to_the_removal(loggos, tmp_path):
    seen, env = tmp_path / "seen", tmp_path / ".env"

    def apply(*words, release="echo migrated", start="echo serving", trial="100ms", code=0):
        return loggos.apply(FILE.format(release=release, start=start, trial=trial, seen=seen), *words, code=code)

    def imported(text, code=0):
        env.write_text(text)
        return loggos("secret", "import", str(env), "--app", "diary", code=code).text

    def await_word(word):
        wait_for(lambda: seen.exists() and seen.read_text() == f"{word},,unset,{word}\n", word)

    assert ".env:2" in imported("WORD=sesame\nwrong", code=2)
    assert not loggos("secret", "ls", "--app", "diary", "--json").json["secrets"]
    assert "no application diary yet" in imported("WORD=sesame\nEMPTY=\nUV_INDEX_A=x")
    first = apply().text
    assert "migrated" in first and "release 1 is done" in first and "WORD takes precedence" in first
    await_word("sesame")
    assert "migrated" not in apply().text
    assert imported("WORD=sesame").startswith("Unchanged: WORD.")
    for words in ("show diary", "show diary.site", "why diary", "logs diary", "releases diary", "apps"):
        assert "sesame" not in loggos("fleet", *words.split()).text + loggos("fleet", *words.split(), "--json").text
    assert "[site " in loggos("fleet", "logs", "diary").out
    assert "did you mean diary.site?" in loggos("fleet", "logs", "site", code=None).err

    assert "release 2 is done" in imported("WORD=other\nMORE=1")
    await_word("other")
    assert "add --old-secrets" in loggos("fleet", "revert", "diary", code=1).text
    assert "migration" in loggos("fleet", "revert", "diary", "--old-secrets").err
    await_word("sesame")

    failed = apply(release="echo no such column; exit 3", code=1).text
    assert "no such column" in failed and "stays at release 3" in failed
    assert "| ImportError" in apply(start="echo ImportError >&2; exit 1", trial="2m", code=1).text
    shown = loggos("fleet", "show", "diary", "--json").json
    assert [each["state"] for each in shown["releases"][-2:]] == ["failed", "failed"]
    assert [each["ready"] for each in shown["application"]["workloads"] if each["kind"] == "service"] == [1]
    for words in ("why", "diary"), ("why",):
        said = loggos("fleet", *words).text
        assert "(release 5 failed, so it stays at release 3)" in said
        assert said.count("ImportError") == said.count("`loggos fleet logs diary.") == 1

    assert loggos("fleet", "stop", "diary", "--remove", "--yes", "--json").json == {"diary": "removed"}
    assert "diary" not in loggos("fleet", "apps").out and "diary" in loggos("secret", "ls").out
    loggos("fleet", "destroy", "diary", "--confirm", "diary")
    assert "diary" not in loggos("secret", "ls").out


@pytest.mark.process
def test_apply_shows_the_build_and_does_not_wait_for_an_old_workers_job(loggos, fleet, tmp_path):
    (tmp_path / "code").mkdir()
    (tmp_path / "code/job").write_text(f"trap '' TERM; cat built; until [ -e {tmp_path}/end ]; do sleep 0.1; done")
    file = """
        [application]
        name = "mill"
        build = "echo made {0} | tee built"
        [service.worker]
        code = "code"
        command = ["sh", "job"]
        healthy_after = 0
        stop_timeout = "1h"
    """
    try:
        assert "made 1" in loggos.apply(file.format(1)).text
        assert "1 old replica may finish" in loggos.apply(file.format(2), "--timeout", "90s").text
        wait_for(lambda: loggos("fleet", "logs", "mill").out.count("made 2"), "the built file")
        loggos("fleet", "scale", "mill.worker", "2")
        loggos("fleet", "restart", "mill", "--timeout", "90s")
        first = min(task["id"] for task in fleet.call("fleet.show", name="mill.worker")["tasks"])
        assert f"[{first}]" not in loggos("fleet", "revert", "mill").text
    finally:
        (tmp_path / "end").touch()
        loggos("fleet", "stop", "mill", "--remove", "--yes")


@pytest.mark.process
def test_a_secret_is_a_variable_without_an_application(loggos, fleet):
    fleet.call("secret.set", name="piped", value=b"line\n")
    file = '[task.reader]\ncommand = \'test "$WORD" = line\'\nsecrets = { WORD = "piped" }'
    loggos.apply(file)
    fleet.call("secret.set", name="piped", value=b"\xff\0")
    assert fleet.call("fleet.show", name="reader")["spec"]["secrets"] == [{"name": "piped", "version": 2, "variable": "WORD"}]
    assert "is not text" in loggos("fleet", "start", "reader", code=None).text
    loggos("fleet", "stop", "reader", "--remove", "--yes")


@pytest.mark.process
@pytest.mark.full
def test_a_renamed_service_that_fails_its_front_page_does_not_take_the_route(loggos, tmp_path):
    (tmp_path / "site_app.py").write_text("def good(_, respond): respond('200 OK', []); return []\ndef bad(_, respond): 1 / 0")
    file = f"""
        [application]
        name = "kiosk"
        [service.NAME]
        command = "{sys.executable} -m gunicorn site_app:NAME --pythonpath {tmp_path} --bind $LOGGOS_HOST:$PORT"
        route = "kiosk.localhost"
        memory = "256MiB"
        healthy_after = "100ms"
    """
    try:
        loggos.apply(file.replace("NAME", "good"))
        assert "GET / returned 500" in loggos.apply(file.replace("NAME", "bad"), code=1).text
        assert "ZeroDivisionError" in loggos("fleet", "why").text
    finally:
        loggos("fleet", "stop", "kiosk", "--remove", "--yes")
        loggos("fleet", "stop", "proxy", "--remove", "--yes")
