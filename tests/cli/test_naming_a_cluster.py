"""Every command reaches its cluster in each way of naming it, and a context redirects nothing that names another."""

from __future__ import annotations

import gc
import io
import os
import shlex
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir, closing, contextmanager, redirect_stderr, redirect_stdout
from functools import cache
from pathlib import Path

import pytest
import typer
from msgspec.structs import replace

import loggos
from loggos.cli.cluster import announce
from loggos.cli.context import add as add_context
from loggos.cli.exit_codes import situation_of
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, run_command
from loggos.cli.main import build_app
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.locking.sequencer import Sequencer
from loggos.client.resolver.contexts import read_contexts
from loggos.client.resolver.listeners import read_settings, split_cluster, zookeeper_addresses
from loggos.client.resolver.target import Source, resolve
from loggos.host.processes import child_environment
from loggos.jobs.ledger.local import LocalBackend
from loggos.node.config import Ports
from loggos.protocols.port_query import QUERY, format_answer
from loggos.security.node_directory import read_node
from loggos.security.profile import load_profile
from loggos.testing import start_cluster
from tests.cli import kit

pytestmark = pytest.mark.process


def lines(text: str) -> list[str]:
    return [each.strip() for each in text.replace("\n", ";").split(";") if each.strip()]


WITHOUT_CLUSTER = lines("""
    up; down; init; join; restart; uninstall; node; zookeeper; runner; recover; help; import zookeeper; backup ls; secure init
    context show; context ls; context add; context use; context unset; context rm; job worker; hadoop install; hadoop version
    fleet init; fleet local; fleet whatif; fleet export; plan advise; plan observe; plan fit; plan forecast
    setup; upgrade; doctor; firewall status; firewall on; firewall off; firewall allow; firewall revoke
""")
# These run in this order against a running cluster. A command that went to another address would exit with 3.
SUCCEED = lines("""
    status; top; sql 'from system.topics'; members ls; members token; members maintain 1 --cancel; secure status
    members prefer --cancel; access-key create admin; access-key ls; volume ls
    user add u --reuse-name; user ls; user set-roles u; user rotate u; grant u files /u; grants; revoke u files /u; user rm u
    client-config kazoo --directory .; secure update-profile; alert ls; secret ls; table ls; group ls; job ls; job prune --dry-run
    znode create /z; znode set /z 1; znode get /z; znode ls; znode tree /z; znode quota ls; znode rm /z
    lock ls; lock show /l; lock why /l; lock delay; fleet apps; fleet ls; fleet why; fleet certificates; db ls
    topic create t --replication 1; topic ls; topic show t; topic why t/0; topic rm t --yes
    fs mkdir /d; fs put file /d/a; fs copyFromLocal file /d/b; fs append file /d/a; fs appendToFile file /d/a; fs ls /d
    fs find /d; fs cat /d/a; fs text /d/a; fs head /d/a; fs tail /d/a; fs stat /d; fs test -e /d; fs du /d; fs count /d; fs df
    fs checksum /d/a; fs get /d/a a; fs copyToLocal /d/b b; fs cp /d/a /d/c; fs getmerge /d all; fs mirror loggos:///d copy
    fs touch /d/t; fs touchz /d/z; fs mv /d/t /d/m; fs rm /d/m; fs truncate 0 /d/c; fs chmod 700 /d; fs chown u /d; fs chgrp g /d
    fs setrep 1 /d/a; fs setfacl -b /d; fs getfacl /d; fs setfattr -n user.a /d; fs getfattr -d /d; fs fsck; fs nodes
    fs expunge; hadoop fs -ls /d; hadoop dfs -ls /d
    backup create saved; backup verify saved; backup prune saved --keep 1; restore saved --path /d/a --as /d/r; fs rmr /d
    fs scrub; fs balance; secure enforce --yes; fs quota / --names 100000
""")
REJECTED = lines("""
    fs rmdir /no; fs concat /no /none; fs snapshot create /no; fs maintenance 9; fs recommission 9; fs decommission 9
    access-key revoke none; volume rm none --yes; volume restore none --yes
""")
# These would run for long or change the cluster, so they run against one that is down, and must name it.
NAME_THE_CLUSTER = lines("""
    run true; members drain 9; members remove 9 --yes; members replace 9 --yes; secure rotate-ca; plan make
    plan what-if; plan measure s
    alert add http://{closed}/; alert rm a; alert test; alert silence; alert heartbeat --cancel
    backup status; backup drill; backup take-over --yes; db base-backup d
    backup dismiss saved; backup schedule set /saved; backup schedule show; backup schedule run; backup schedule rm
    znode watch /z; znode mirror --to {hosts}; znode quota set /z --soft-count 1; znode quota rm /z
    lock run /l true; lock break /l --yes; lock check {sequencer}
    topic alter t --partitions 2; topic send t; topic tail t; topic mirror --to {kafka}
    topic schema set t --format json; topic schema show t; topic schema rm t
    group show g; group reset g --topic t --to earliest; group rm g --yes; erase key t k --yes; erase file /f --yes
    erase logs shop --yes
    table sink t; table rebuild t; table show t; table accept-errors t; table rm t --yes
    job run sort --input loggos:///i --output loggos:///o --engine inline
    job submit sort --input loggos:///i --output loggos:///o
    job stream -input loggos:///i -output loggos:///o -mapper cat; job ls; job prune
    job retry j; job replay j m0; job show j; job counters j; job kill j; job rm j
    hadoop streaming -input i -output o -mapper cat; hadoop jar streaming.jar -input i -output o -mapper cat
    fleet maintenance a on; fleet promote qa app.toml; fleet expire b app.toml
    fleet apply; fleet scale s 1; fleet revert s; fleet restart s; fleet start s; fleet stop s; fleet exec s; fleet releases a
    fleet show s; fleet logs s; fleet history cpu; secret set s --file file; secret import file --app a; secret rm s
    db show d; db psql d; db dump d; db import d -; db tunnel d
    db switchover d; db rotate d; db restore d --as e; db delete-archive d --yes
    fleet save s kept; fleet destroy a --confirm a; db upgrade d --to 17; db copy d e --yes
""")
SERVERS = ["console --port 0", "proxy --listen 127.0.0.1 --port 0"]
SEQUENCER = Sequencer(f"/l/{32 * 'a'}__lock__0000000001", "exclusive", 1).encode()
NEED_A_PROFILE_FILE = ("client-config", "secure update-profile")
WITHOUT_FLAGS = ("hadoop streaming", "hadoop jar")  # they have Hadoop's syntax
ORIGINS = {
    "address": "",
    "variable": "",
    "profile": "from the profile",
    "context": "from the current context chosen",
    "node": "from this machine's node",
}


@cache
def root():
    return typer.main.get_command(build_app())


def command_names(command=None, path=()) -> list[str]:
    children = getattr(command or root(), "commands", {})
    return [name for word, child in children.items() for name in command_names(child, (*path, word))] or [" ".join(path)]


def run(line: str, *flags: str) -> tuple[int, str]:
    """Run a command in this process, with `flags` after its name. Return its exit code and all its output."""
    words = shlex.split(line)
    length = next((size for size in (3, 2) if " ".join(words[:size]) in command_names()), 1)
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGPIPE)}
    output = io.TextIOWrapper(io.BytesIO(), write_through=True)
    try:
        with kit.variables(), redirect_stdout(output), redirect_stderr(output):
            root().main([*words[:length], *flags, *words[length:]], "loggos")
    except SystemExit as end:
        return int(end.code or 0), output.buffer.getvalue().decode()
    except loggos.LoggosError as error:
        return situation_of(error).exit_code, str(error)
    finally:
        gc.unfreeze()
        for number, handler in handlers.items():
            signal.signal(number, handler)
    raise AssertionError("the command did not exit")


@pytest.fixture(scope="module")
def cluster():
    with start_cluster(secure=True, fleet=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def other():
    with start_cluster(kafka=True, files=True) as cluster:
        yield cluster


@pytest.fixture
def closed():
    """An address that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@contextmanager
def shell(home: Path):
    """The environment of a user's shell, outside pytest."""
    (home / "file").write_text("A=1\n")
    (home / "fleet.toml").write_text('[service.s]\ncommand = ["true"]\n')
    (home / "app.toml").write_text('[application]\nname = "a"\n[service.s]\ncommand = ["true"]\n[env.qa]\n')
    unset = dict.fromkeys((*kit.OWN_CLUSTER, "PYTEST_VERSION", "PYTEST_CURRENT_TEST"))
    own = {"XDG_CONFIG_HOME": str(home), "LOGGOS_JOBS": str(home / "jobs"), "LOGGOS_BACKUP_PASSPHRASE": "a long passphrase"}
    with chdir(home), kit.variables(**unset, **own):
        yield


def ports_of(profile) -> dict[str, str]:
    settings = read_settings(*split_cluster(profile.cluster[0])[0], profile)
    return {name: settings[name] for name in ("kafka", "webhdfs", "fleet")} | {"admin": profile.consoles[0]}


@contextmanager
def named(way: str, cluster, profile, elsewhere: str):
    """Name the cluster of `profile` in one way, and yield the flags. With an address, the profile has `elsewhere` instead."""
    address = profile.cluster[0]
    profile.save("own.profile")
    flags, environment = [], {}
    if way == "context":
        assert run("context add chosen --profile own.profile")[0] == run("context use chosen")[0] == 0
    elif way == "profile":
        flags = ["--profile", "own.profile"]
    elif way == "variable":
        environment = {"LOGGOS_CLUSTER": address, "LOGGOS_PROFILE": "own.profile"}
    elif way == "node":
        secrets = next(Path(cluster.profile).parent.rglob("ca.pem")).parent
        ports = f"zookeeper = {address.partition(':')[2]}\nconsole = {profile.consoles[0].partition(':')[2]}"
        Path("node.toml").write_text(f'[ports]\n{ports}\n[security]\nmode = "enforced"\nsecrets = "{secrets}"\n')
        environment = {"LOGGOS_NODE_DIR": str(Path.cwd())}
    else:
        replace(profile, cluster=(elsewhere,), consoles=(elsewhere,)).save("own.profile")
        flags = ["--profile", "own.profile", "--cluster", address if way == "address" else ports_of(profile)[way]]
    original = Path("own.profile").read_text()

    def run_named(line: str) -> tuple[int, str]:
        Path("own.profile").write_text(original)  # some commands update its addresses
        return run(line, *flags)

    run_named.flags = flags
    with kit.variables(**environment):
        yield run_named


def test_every_command_is_in_a_table():
    listed = [*WITHOUT_CLUSTER, *SUCCEED, *REJECTED, *NAME_THE_CLUSTER, *SERVERS]
    assert [name for name in command_names() if not any(f"{line} ".startswith(f"{name} ") for line in listed)] == []


@pytest.mark.parametrize("way", [pytest.param(way, marks=[pytest.mark.full] * (way != "context")) for way in (*ORIGINS, "kafka")])
def test_every_command_reaches_the_cluster(way, cluster, closed, tmp_path):
    expected = dict.fromkeys(SUCCEED, 0) | dict.fromkeys(REJECTED, 1)
    if way == "node":
        expected |= {line: 2 for line in expected if line.startswith(NEED_A_PROFILE_FILE)}
    with shell(tmp_path), named(way, cluster, load_profile(cluster.profile), closed) as run_named:
        results = {line: run_named(line) for line in expected}
    wrong = [f"{line}: {result}" for line, result in results.items() if result[0] != expected[line]]
    assert not wrong, "\n".join(wrong)


@pytest.mark.full
@pytest.mark.parametrize("way", ORIGINS)
@pytest.mark.parametrize("line", SERVERS)
def test_a_server_finds_its_cluster_and_listens(line, way, cluster, closed, tmp_path):
    with shell(tmp_path), named(way, cluster, load_profile(cluster.profile), closed) as run_named:
        words = [*kit.LOGGOS, *line.split(), *run_named.flags]
        with subprocess.Popen(words, stdout=subprocess.PIPE, env=child_environment()) as server:
            try:
                assert b"http" in server.stdout.readline()
            finally:
                server.kill()


@pytest.mark.full
@pytest.mark.parametrize("way", ORIGINS)
def test_an_error_names_the_cluster_and_the_origin_of_the_choice(way, cluster, other, closed, tmp_path):
    down = replace(load_profile(cluster.profile), cluster=(closed,), consoles=(closed,))
    with shell(tmp_path), named(way, cluster, down, other.hosts) as run_named:
        usable = [line for line in NAME_THE_CLUSTER if not (run_named.flags and line.startswith(WITHOUT_FLAGS))]
        values = {"kafka": other.kafka, "hosts": other.hosts, "closed": closed, "sequencer": SEQUENCER}
        results = {line: run_named(line.format(**values)) for line in usable}
    is_right = lambda code, text: code == 3 and closed in text and ORIGINS[way] in text
    wrong = [f"{line}: {result}" for line, result in results.items() if not is_right(*result)]
    assert not wrong, "\n".join(wrong)


def test_each_client_port_leads_to_the_zookeeper_port(cluster, other, closed):
    profile = load_profile(cluster.profile)
    for name, address in ports_of(profile).items():
        assert zookeeper_addresses(address, profile) == cluster.hosts, name
    assert zookeeper_addresses(f"{closed},{other.kafka}/app", None) == f"{closed},{other.hosts}/app"


def test_a_url_stands_for_its_host_and_port(cluster, closed, tmp_path):
    profile = load_profile(cluster.profile)
    assert zookeeper_addresses(f"https://{profile.consoles[0]}/status?a=b,c", profile) == cluster.hosts
    with shell(tmp_path):
        assert f"cannot connect to {closed}" in run(f"status --cluster http://{closed}/")[1]
        assert "name a profile" in run(f"status --cluster https://{closed}/")[1]
        assert run(f"context add a --cluster http://{closed}/topics")[0] == 0
        assert f'"cluster": "{closed}"' in run("context ls --json")[1]


def test_a_context_redirects_nothing_that_names_a_server(cluster, other, closed, tmp_path):
    """`other` has no TLS, so it would reject a client with the context's credentials."""
    with shell(tmp_path), named("context", cluster, load_profile(cluster.profile), closed):
        with loggos.connect() as implied, loggos.connect(other.hosts) as given:
            assert (implied.fs.cluster, given.fs.cluster) == (cluster.hosts, other.hosts)
        assert (LoggosFileSystem().cluster, LoggosFileSystem(other.hosts).profile) == (cluster.hosts, None)
        for line in (f"znode ls --cluster {other.hosts}", f"topic ls --kafka {other.kafka}", f"fs ls loggos://{other.hosts}/"):
            assert run(line)[0] == 0, line
        for variable in ({"LOGGOS_CLUSTER": other.hosts}, {"LOGGOS_KAFKA": other.kafka}):
            with kit.variables(**variable):
                assert run("topic ls")[0] == 0
        for line in (f"table sink t --kafka {other.kafka}", f"fs mirror loggos:///a loggos://{other.hosts}/a"):
            assert "must not get the credentials of the current context" in run(line)[1]
        with pytest.raises(loggos.LoggosError, match="must not get the credentials"):
            loggos.connect(kafka=other.kafka)
        show_if_set = "echo ${LOGGOS_PROFILE+profile}${LOGGOS_CLUSTER+cluster}"
        assert kit.loggos("lock", "run", "/child", "--", "sh", "-c", show_if_set).stdout == b"\n"
        for variable in ("LOGGOS_TASK", "PYTEST_CURRENT_TEST", "PYTEST_VERSION"):
            with kit.variables(**{variable: "1"}):
                assert resolve(None, None, may_imply=True).source is not Source.CONTEXT


@pytest.mark.parametrize("way", ORIGINS)
def test_a_command_receives_its_cluster_and_the_environment_stays_unchanged(way, cluster, closed, tmp_path):
    app = typer.Typer()
    seen = []

    @app.command()
    def observe(cluster: ClusterOption = DEFAULT_CHOICE):
        seen.append((cluster.hosts, cluster.profile is not None, dict(os.environ)))

    with shell(tmp_path), named(way, cluster, load_profile(cluster.profile), closed) as run_named:
        before = dict(os.environ)
        assert run_command(app, run_named.flags, "observe") == 0
    assert seen == [(cluster.hosts, True, before)]


CONNECTING_JOB = """
import loggos

@loggos.job
class where:
    def map(self, line):
        with loggos.connect() as cluster:
            yield cluster.fs.cluster, cluster.fs.profile.user
"""


@pytest.mark.parametrize(("way", "engine"), [("profile", "inline"), ("profile", "local"), ("context", "local")])
def test_a_jobs_code_connects_to_the_chosen_cluster(way, engine, cluster, closed, tmp_path):
    (tmp_path / "where.py").write_text(CONNECTING_JOB)
    output = f"/where-{way}-{engine}"
    with shell(tmp_path), named(way, cluster, load_profile(cluster.profile), closed) as run_named:
        line = f"job run where.py:where --input file --output loggos://{output} --engine {engine} --workers 1"
        kit.loggos(*line.split(), *run_named.flags)
        assert run_named(f"fs cat {output}/part-*") == (0, f"{cluster.hosts}\tadmin\n")


def test_a_command_under_a_lock_finds_the_profile_that_was_typed(cluster, closed, tmp_path):
    with shell(tmp_path), named("profile", cluster, load_profile(cluster.profile), closed) as run_named:
        done = kit.loggos("lock", "run", "/typed", *run_named.flags, "--", "printenv", "LOGGOS_PROFILE")
    assert done.stdout.decode() == f"{tmp_path / 'own.profile'}\n"


def test_contexts_are_added_switched_and_removed(closed, tmp_path):
    with shell(tmp_path):
        assert [run(f"context {words}")[0] for words in ("use a", "add a", "add a --cluster a:b")] == [1, 2, 2]
        assert [run(f"context add a --cluster {closed}")[0] for _ in range(2)] == [0, 2]
        run("context use a")
        assert run("context") == (0, f"Cluster {closed}, from the current context a.\n")
        with pytest.raises(loggos.ConnectError, match="from the current context a"):
            loggos.connect(connect_timeout=0.1)
        assert run("job run sort --input file --output sorted --engine inline")[0] == 0, "a local job needs no cluster"
        run("context rm a")
        assert run("context ls --json") == (0, '{"current": "", "contexts": []}\n')
        (tmp_path / "loggos/contexts.json").write_text("[")
        assert "correct or delete the file" in run("context show")[1]


def test_a_forwarded_port_does_not_lead_to_a_local_cluster(other):
    """Behind `ssh -L` or `docker -p`, a node names a ZooKeeper port that belongs to another cluster on this side."""

    def answer_as_remote_node() -> None:
        request = b""
        while request != QUERY:
            with tunnel.accept()[0] as connection:
                if (request := connection.recv(len(QUERY))) == QUERY:
                    connection.sendall(format_answer(split_cluster(other.hosts)[0][1]))

    with socket.create_server(("127.0.0.1", 0)) as tunnel, ThreadPoolExecutor(1) as thread:
        tunnel.settimeout(kit.DEADLINE_S)
        answered = thread.submit(answer_as_remote_node)
        address = f"127.0.0.1:{tunnel.getsockname()[1]}"
        assert zookeeper_addresses(address, None) == address
        answered.result()


def test_the_variable_does_not_take_user_commands_from_the_node(cluster, closed, tmp_path):
    with shell(tmp_path), named("node", cluster, load_profile(cluster.profile), closed), kit.variables(LOGGOS_CLUSTER=closed):
        for line in ("user ls", "grants", "secure status", "members token"):
            assert run(line)[0] == 0, line
        assert run("members ls")[0] == run("grants --public")[0] == 3


def test_a_job_is_looked_for_where_it_ran(cluster, other, closed, tmp_path):
    with shell(tmp_path), named("node", cluster, load_profile(cluster.profile), closed):
        with closing(LocalBackend()) as local:
            for job, hosts in {"here": cluster.hosts, "there": other.hosts, "last": closed}.items():
                local.remember_cluster(job, hosts)
        for job, hosts in {"here": cluster.hosts, "there": other.hosts, "unknown": cluster.hosts}.items():
            assert f"looked for in the cluster at {hosts}" in run(f"job counters {job}")[1]
        assert closed in run("job prune")[1]


def test_an_overridden_or_removed_context_is_reported(closed, tmp_path):
    with shell(tmp_path):
        run(f"context add a --cluster {closed}")
        run("context use a")
        assert run("context --json") == run("context show --json")
        for value in ("", closed):
            with kit.variables(LOGGOS_CLUSTER=value):
                assert ("takes precedence" in run("context ls")[1]) == bool(value)
        assert "There is no current context" in run("context rm a")[1]


def test_a_linked_file_of_contexts_stays_linked(closed, tmp_path):
    with shell(tmp_path):
        run(f"context add a --cluster {closed}")
        link = tmp_path / "loggos/contexts.json"
        link.symlink_to(link.rename(tmp_path / "dotfile"))
        run("context use a")
        assert '"current": "a"' in (tmp_path / "dotfile").read_text()


def test_contexts_that_are_added_at_once_are_all_kept(closed, tmp_path):
    names = list("abcdefgh")
    with shell(tmp_path), ThreadPoolExecutor(len(names)) as threads:
        list(threads.map(lambda name: add_context(name, closed), names))
        assert list(read_contexts()[1]) == names


def test_up_warns_that_commands_go_to_the_context(closed, tmp_path, capsys):
    with shell(tmp_path):
        run(f"context add a --cluster {closed}")
        run("context use a")
        for address, is_other in ((closed, False), ("127.0.0.1:1", True)):
            announce({"nodes": [{"zookeeper": address}]}, as_json=True)
            assert ("loggos context unset" in capsys.readouterr().err) == is_other


def test_a_client_assumes_the_default_ports_of_a_node(tmp_path):
    (tmp_path / "node.toml").write_text('host = "0.0.0.0"')
    assert read_node(tmp_path) == (f"127.0.0.1:{Ports().zookeeper}", f"127.0.0.1:{Ports().console}", "")


def test_a_bare_host_has_the_standard_port():
    assert split_cluster("a,::1,[::1],[::1]:3/app") == [("a", 2181), ("::1", 2181), ("::1", 2181), ("::1", 3)]
