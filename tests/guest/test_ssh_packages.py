"""`loggos setup --package` on bare machines: a user follows only Loggos's output, and machines are replaced and restored."""

import json
import re

import pytest

from tests.docs.procedures.pages import printed
from tests.guest.bare import counter

pytestmark = [pytest.mark.full, pytest.mark.timeout(3_600)]

PGVECTOR = "postgresql-17-pgvector"
APPLICATION = """
import os
import psycopg

def execute(query):
    with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
        cursor = connection.execute(query)
        return cursor.description and cursor.fetchone()[0]

def app(request, respond):
    nearest = execute("SELECT name FROM items ORDER BY embedding <-> '[1,9]' LIMIT 1")
    respond("200 OK", [("Content-Type", "text/plain")])
    return [f"nearest: {nearest}".encode()]

if __name__ == "__main__":
    execute("CREATE TABLE items (name text, embedding vector(2)); CREATE INDEX ON items USING hnsw (embedding vector_l2_ops)")
    execute("INSERT INTO items VALUES ('east', '[9,0]'), ('north', '[0,9]')")
"""
# A repository with a package whose installation fails, and one whose installation waits while /run/hold exists.
OWN_REPOSITORY = r"""
mkdir /srv/own; cd /srv/own
add() {
    mkdir -p $1/DEBIAN
    printf 'Package: %s\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: test\n%b' $1 "$3" > $1/DEBIAN/control
    printf '#!/bin/sh\n%s\n' "$2" > $1/DEBIAN/postinst
    chmod +x $1/DEBIAN/postinst
    dpkg-deb --build $1 > /dev/null
    { cat $1/DEBIAN/control; printf 'Filename: ./%s.deb\nSize: %s\n' $1 $(stat -c %s $1.deb); } >> Packages
    printf 'SHA256: %s\n\n' $(sha256sum < $1.deb | cut -c -64) >> Packages
}
add failing 'exit 1'
add waiting 'touch /run/waits; while test -e /run/hold; do sleep 0.1; done' 'Depends: memcached\n'
add unneeded 'exit 0'
echo 'deb [trusted=yes] file:/srv/own ./' > /etc/apt/sources.list.d/own.list
"""


def await_search(laptop, machine):
    laptop.until(f"curl -sm 10 --header 'Host: {counter.HOST}' http://{machine.host}:8000/", "nearest: north")


def primary(laptop):
    (database,) = json.loads(laptop.output_of("loggos db ls --json"))["databases"]
    return next(each["node"] for each in database["instances"] if each["role"] == "primary")


def package_findings(machine):
    findings = json.loads(machine.run("loggos doctor --json", None))["findings"]
    return [(each["verdict"], each["evidence"], each["remedy"]) for each in findings if each["check"] == "packages"]


def assert_installed_before_the_node(machine):
    """The node's configuration is written before its first start, and dpkg writes a package's list of files when it unpacks."""
    machine.run(f"test /var/lib/dpkg/info/{PGVECTOR}.list -ot /etc/loggos/secrets/ca.pem")


def deploy_by_following_the_refusal(laptop):
    laptop.run("mkdir counter")
    for name, text in (counter.FILES | {"counter.py": APPLICATION}).items():
        laptop.path(f"counter/{name}").write_text(text.replace("[postgres.db]", '[postgres.db]\nextensions = ["vector"]'))
    code, refusal = laptop.attempt("loggos fleet apply counter")
    (command,) = set(re.findall(r"`(loggos setup [^`]+)`", " ".join(refusal.split())))
    assert code and command == printed("loggos setup --package postgresql-17-pgvector")
    # As on a colleague's computer, which has only the profile.
    laptop.run(f"cp ~/.config/loggos/profiles/*.profile only; XDG_CONFIG_HOME=$PWD/empty LOGGOS_PROFILE=only {command}")
    laptop.run("loggos fleet apply counter")
    laptop.until("loggos db show counter.db", "counter.db: ready")


def test_an_application_with_pgvector_deploys_and_survives_a_replacement_and_a_restore(containers):
    laptop = containers.laptop
    first, second, third = containers.add(1, 2, 3)
    laptop.run("loggos setup root@a root@b root@c")
    first.run("systemctl is-active pgbouncer.service pgbouncer.socket", code=3)
    deploy_by_following_the_refusal(laptop)
    await_search(laptop, first)

    second.run(f"dpkg --remove {PGVECTOR}")
    (differing, others) = package_findings(first)
    assert differing[:2] == ("warning", f"The machine of node 2 lacks {PGVECTOR}, which the cluster remembers")
    assert others[:2] == ("ok", f"Nodes 1, 3 have {PGVECTOR}")
    laptop.run(differing[2].split("`")[1])
    assert package_findings(first) == [("ok", f"Nodes 1, 2, 3 have {PGVECTOR}", "")]

    third.destroy()
    laptop.until("loggos db show counter.db", "counter.db: degraded")
    laptop.until("loggos volume rm --node 3 --start-empty")
    (fourth,) = containers.add(4)
    laptop.run("loggos setup root@a root@b root@d --replace 3")
    assert_installed_before_the_node(fourth)
    laptop.until("loggos db show counter.db", "counter.db: ready")
    standby = second if primary(laptop) == 1 else first
    standby.shut_down()  # so that only the fresh machine can take over
    if primary(laptop) != 3:
        laptop.until("loggos db switchover counter.db")
    assert primary(laptop) == 3
    await_search(laptop, fourth)
    standby.boot()
    laptop.until("loggos db show counter.db", "counter.db: ready")

    laptop.path("passphrase.txt").write_text("a long enough passphrase\n")
    laptop.run("ssh root@a loggos backup schedule /mnt/backups --passphrase-file - < passphrase.txt")
    laptop.until("loggos backup schedule run")
    for machine in (first, second, fourth):
        machine.destroy()
    fresh = containers.add(5, 6, 7)
    laptop.run("loggos setup root@e root@f root@g --restore /mnt/backups --passphrase-file passphrase.txt")
    for machine in fresh:
        assert_installed_before_the_node(machine)
    await_search(laptop, fresh[0])


def test_a_package_that_fails_is_not_remembered_and_none_starts_a_service(containers):
    laptop = containers.laptop
    first, second = containers.add(1, 2)
    first.run(OWN_REPOSITORY)
    assert json.loads(laptop.output_of("loggos setup root@a --package unneeded --yes --json"))["packages"] == ["unneeded"]
    for name in ("no-such-package", "memcached+", "mem.ached"):
        assert f"apt has no package {name} " in laptop.run(f"loggos setup --package {name}", code=1)
    assert "cannot install the packages on root@a" in laptop.run("loggos setup --package failing", code=1)
    assert first.run("dpkg --audit; test ! -L /usr/sbin/policy-rc.d") == ""
    assert package_findings(first) == [("ok", "Node 1 has unneeded", "")]

    first.run("touch /run/hold")
    run = laptop.launch("loggos setup --package waiting")
    first.run("until test -e /run/waits; do test $SECONDS -lt 600; sleep 0.05; done; ! pgrep memcached")
    first.cut_power()
    run.kill()
    first.boot()
    first.run("test ! -e /usr/sbin/policy-rc.d; systemctl start loggos")
    assert "stay off, unless you run `systemctl enable --now` for them: memcached" in laptop.run("loggos setup --package waiting")
    assert first.run("! pgrep memcached && systemctl is-enabled memcached", code=1) == "disabled"

    assert "add --forget-package NAME" in laptop.run("loggos setup root@a root@b", code=1)
    second.run("test ! -e /etc/loggos/node.toml")
    output = laptop.run("loggos setup root@a root@b --forget-package waiting,unneeded --package memcached")
    assert "It remembers memcached." in output
    assert second.run("! pgrep memcached && systemctl is-enabled memcached", code=1) == "disabled"
