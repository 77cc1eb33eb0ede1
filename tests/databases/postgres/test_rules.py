"""A database's table, its place in the fleet's state, and the checker. No PostgreSQL runs here."""

import asyncio
import json
from itertools import permutations
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.databases.api.shrinking import release_sole_primary, sole_primaries
from loggos.databases.postgres.instance.configuration import shared_configuration
from loggos.databases.postgres.instance.instance import Instance
from loggos.databases.postgres.instance.modules import module_warnings, with_installed_modules
from loggos.databases.postgres.instance.programs import DatabaseError, find_programs
from loggos.fleet.agent.config import FleetConfig
from loggos.fleet.agent.probes import NetworkProbe, parse_check
from loggos.fleet.api.admission import renamed_volumes
from loggos.fleet.api.diagnosis import diagnose
from loggos.fleet.api.node_checks import NodeFacts, outdated_runners
from loggos.fleet.api.workload_rows import rows_of
from loggos.fleet.fleet_file.reader import parse_fleet_file
from loggos.fleet.relay.addresses import relayed_services
from loggos.fleet.state.applications import ChangeSecrets, Deploy, StopApplication
from loggos.fleet.state.commands import ConfirmVolumes, RemoveSecret, Scale, SeedDatabase, SetSecret
from tests.databases.postgres.commits import Commit, longest_pause_s, violations
from tests.databases.postgres.kit import SHOP, needs_postgres
from tests.fleet.machine.test_releases import Shop, shop

SEED = ".postgres.shop.db"


def database(keys="", file=SHOP):
    return parse_fleet_file(file + keys, Path("fleet.toml")).specs[-1]


def instance(keys):
    spec = database(keys)
    return Instance(spec.name, spec.postgres, 0, spec.count, 512, 1_024, {}, is_secured=False)


def simulated(keys):
    return replace(database(keys), command=("serve",), primary="")


@pytest.fixture
def world():
    world = Shop()
    world.settle(Deploy((*shop(), simulated("version = 15"))))
    (task,) = world.serving("shop.db")
    world.do(ConfirmVolumes(task.node, task.epoch, task.id))
    return world


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("settings = { FSYNC = false }", "Loggos manages"),
        ('settings = { hba_file = "x" }', "Loggos manages"),
        ('settings = { synchronous_commit = "local" }', "could be lost"),
        ("settings = { max_connections = 10 }", "at least 25"),
        ("settings = { auto_explain.log_analyze = true }", "in quotes"),
        ("extensions = ['a\"b']", "not the name"),
        ('memory = "64MiB"', "too little"),
        ('retention = "1h"', "whole days"),
        ('command = "x"', "unknown key"),
    ],
)
def test_mistakes_are_located(line, reason):
    with pytest.raises(InputError, match=rf"fleet.toml:\d+: postgres.db.*{reason}"):
        database(line)


@pytest.mark.parametrize("is_on", [True, False])
def test_a_node_asks_for_direct_connections_to_a_used_database_unless_they_are_off(world, is_on):
    section = FleetConfig(direct_connections=is_on)
    user = replace(shop()[0], uses=("shop.db", "shop.web"))
    services = relayed_services(world.machine, [user], {}, section)
    assert services["shop.db"]["direct"] == is_on
    assert "direct" not in services["shop.web"]
    assert not relayed_services(world.machine, [database()], {}, section)["shop.db"]["direct"]


def test_defaults_do_not_reach_a_database():
    assert database(file=SHOP.replace("[defaults]", '[defaults]\ncpu = 2\nenv = { A = "b" }\nbucket = "pics"')) == database()


def test_an_older_runner_is_named_before_anything_stops():
    nodes = {node: NodeFacts((), (1, 2), has_encrypting_ports=node != 2) for node in (1, 2, 3)}
    (refusal,) = outdated_runners(database(), nodes)
    assert "node 2" in refusal.reason and "loggos restart" in refusal.reason


@pytest.mark.parametrize(("release", "uses"), [('"migrate"', ("shop.db",)), ('{ command = "migrate", uses = [] }', ())])
def test_the_release_command_gets_the_database_of_a_service(release, uses):
    web = '[service.web]\ncommand = "serve"\nuses = ["db", "api"]\n'
    text = f'[application]\nname = "shop"\nrelease = {release}\n{web}[postgres.db]\n[postgres.spare]\n'
    assert {spec.name: spec.uses for spec in parse_fleet_file(text, Path("fleet.toml")).specs}["shop.release"] == uses


def test_an_unready_database_gets_no_advice_about_ports(world):
    world.hung.add(world.serving("shop.db")[0].id)
    world.run(2)
    advice = " ".join(each.advice for each in diagnose(rows_of(world.machine, world.workload("shop.db")), 0))
    assert "loggos db show shop.db" in advice and "$PORT" not in advice


def test_a_missing_version_names_its_package(tmp_path):
    (tmp_path / "usr/bin").mkdir(parents=True)
    (tmp_path / "usr/bin/apt-get").touch()
    with pytest.raises(DatabaseError, match="`sudo apt install postgresql`"):
        find_programs(0, tmp_path)
    for folder in "usr/lib/postgresql/15/bin", "usr/pgsql-17/bin":
        (tmp_path / folder).mkdir(parents=True)
        (tmp_path / folder / "postgres").touch()
    assert find_programs(0, tmp_path) == tmp_path / "usr/pgsql-17/bin"
    with pytest.raises(DatabaseError, match="only 15, 17: run `sudo apt install postgresql-16`"):
        find_programs(16, tmp_path)


@needs_postgres
def test_a_missing_extension_is_refused_if_it_is_added_and_else_reported():
    def installed(keys, added=()):
        return with_installed_modules(replace(instance(keys), added_modules=added))

    present = 'extensions = ["plpgsql"]\nsettings = { shared_preload_libraries = "plpgsql, $libdir/plpgsql" }'
    assert installed(present, ("plpgsql",)).postgres == database(present).postgres
    libraries = 'settings = { shared_preload_libraries = "plpgsql, absent" }'
    for keys in 'extensions = ["absent"]', libraries, libraries.replace("shared", "session"):
        with pytest.raises(DatabaseError, match='"absent"'):
            installed(keys, ("absent",))
        (warning,) = module_warnings(installed(keys), {})
        assert '"absent" is not installed' in warning
    assert installed(libraries).postgres.settings == (("shared_preload_libraries", "plpgsql"),)


@needs_postgres
@pytest.mark.parametrize(
    ("kind", "path", "present", "absent"),
    [
        ("shared", "$libdir", ["plpgsql", '"plpgsql"', "$libdir/plpgsql", "{}/own-2.1", "{}/own-2.1.so", "in/data"], ["own-2.1"]),
        ("session", "$libdir", ["plpgsql"], ["gone-2.1", "/opt/x/gone.so", "$libdir/plugins/gone", '"gone, too"', "{}"]),
        ("shared", "/gone:{}", ["own-2.1", "own-2.1.so", "$libdir/plpgsql"], ["plpgsql", "own-2"]),
        ("local", "{}", [], ["plpgsql", "own-2.1", "$libdir/plugins/gone"]),
    ],
)
def test_libraries_are_searched_where_postgresql_searches_them(tmp_path, kind, path, present, absent):
    (tmp_path / "own-2.1.so").touch()
    present, absent = ([name.format(tmp_path) for name in names] for names in (present, absent))
    name = f"{kind}_preload_libraries"
    settings = {"dynamic_library_path": path.format(tmp_path), name: ", ".join(absent + present)}
    wanted = instance("")
    running = with_installed_modules(replace(wanted, postgres=replace(wanted.postgres, settings=tuple(settings.items()))))
    assert running.missing_modules == tuple(absent)
    assert dict(running.postgres.settings) == settings | {name: ",".join(present)}


@needs_postgres
def test_a_library_that_is_no_plugin_stays_in_the_other_settings():
    both = instance('settings = { shared_preload_libraries = "plpgsql", local_preload_libraries = "plpgsql" }')
    settings = dict(with_installed_modules(both).postgres.settings)
    assert settings == {"shared_preload_libraries": "plpgsql", "local_preload_libraries": ""}


@pytest.mark.parametrize(("replicas", "before", "after"), [(1, None, False), (2, None, True), (1, True, True), (3, False, False)])
def test_an_instance_decides_whether_commits_need_a_standby_only_for_a_fresh_generation(replicas, before, after):
    key = "synchronous_mode_strict"
    assert shared_configuration(instance(f"replicas = {replicas}"), {} if before is None else {key: before})[key] == after


@pytest.mark.parametrize(("before", "after"), list(permutations((1, 2, 3), 2)))
def test_only_the_primary_of_one_wanted_replica_may_commit_alone(before, after):
    world = Shop()
    for replicas in before, after:
        world.settle(Deploy((*shop(), simulated(f"replicas = {replicas}"))))
    fleet = world.machine
    for task in world.serving("shop.db"):
        assert not sole_primaries(fleet, task.node)
        fleet.tasks.put(replace(task, is_primary=True))
        assert bool(sole_primaries(fleet, task.node)) == (after == 1)


@pytest.mark.parametrize(("senders", "is_strict"), [([], False), (["shop", "pg_basebackup"], False), (["a", "replica-1"], True)])
def test_only_a_member_keeps_a_shrunk_database_waiting_for_a_standby(world, senders, is_strict):
    task = replace(world.serving("shop.db")[0], is_primary=True)
    world.machine.tasks.put(task)
    config = {"synchronous_mode_strict": True}
    status = {"replication": [{"application_name": name} for name in senders]} if senders else {}

    def api(path, body=(), method=""):
        config.update(body)
        return config if path == "/config" else status

    agent = SimpleNamespace(machine=world.machine, catch_up=lambda: asyncio.sleep(0, True))
    databases = SimpleNamespace(server=lambda _: asyncio.sleep(0, SimpleNamespace(api=api)))
    asyncio.run(release_sole_primary(agent, databases, task))
    assert config == {"synchronous_mode_strict": is_strict}


def test_releases_leave_a_database_alone(world):
    world.settle(Deploy((*shop(2), simulated('version = 15\nmemory = "600MiB"'))))
    before = world.serving("shop.db")
    assert [task.revision for task in before] == [2]
    world.revert()
    world.settle(ChangeSecrets("shop", (("shop.KEY", b"value"),)))
    world.deploy(3)
    assert world.serving("shop.db") == before


def test_an_application_can_begin_with_only_its_database():
    alone = replace(database(file='[application]\nname = "shop"\n[postgres.db]\n'), command=("serve",), primary="")
    world = Shop()
    for command in Deploy((alone,)), StopApplication("shop"), Deploy((alone,)), ChangeSecrets("shop", (("shop.KEY", b"a"),)):
        world.settle(command)
    (task,) = world.serving("shop.db")
    assert not world.machine.applications["shop"].is_stopped
    world.settle(Deploy((*shop(), alone)))
    world.settle(Deploy((alone,)))  # as `loggos db restore` does
    assert world.serving("shop.web") and [each.id for each in world.serving("shop.db")] == [task.id]


def test_a_misspelled_database_does_not_take_the_place_of_the_real_one(world):
    def file(*names):
        users = (replace(spec, uses=names[:1]) for spec in shop())
        return (*users, *(replace(simulated("version = 15"), name=name) for name in names))

    def refused(*names):
        return [each.name for each in renamed_volumes(world.machine, file(*names), "shop")]

    world.settle(Deploy(file("shop.db")))
    assert refused("shop.bd") == ["shop.bd"]
    assert not refused("shop.copy", "shop.db") and not refused()
    world.settle(Deploy(file("shop.copy")[-1:]))
    assert not refused("shop.copy")


def test_another_major_version_and_scaling_are_refused(world):
    assert "loggos db upgrade" in world.propose(Deploy((*shop(), simulated("version = 16")))).reason
    assert "fleet file" in world.propose(Scale("shop.db", 3)).reason


def test_an_instance_on_a_silent_node_keeps_its_task_and_so_its_sessions(world):
    (task,) = world.serving("shop.db")
    world.silence(task.node)
    for _ in range(3):
        world.pass_time(60_000)
        world.run(5)
    assert world.machine.tasks[task.id].state is task.state


def test_the_first_seed_lasts_as_long_as_the_volumes(world):
    world.do(SeedDatabase("shop.db", b"first"))
    world.do(SeedDatabase("shop.db", b"second"))
    world.settle(StopApplication("shop", is_removed=True))
    assert "shop" not in world.machine.applications
    assert not world.propose(SetSecret(SEED, b"third")).is_done
    assert not world.propose(RemoveSecret(SEED)).is_done
    assert world.machine.secrets[SEED, 1].sealed == b"first"


def test_the_checker_finds_lost_commits_and_second_primaries():
    sound = [Commit(1, 2, 1, True, 0, 1), Commit(2, 2, 1, True, 1, 30), Commit(3, 3, 2, True, 20, 21)]
    assert not violations(sound, {1, 2, 3})
    assert longest_pause_s(sound, 0) == 20
    assert "lost" in violations(sound, {1, 3})[0]
    assert "deposed" in violations([*sound, Commit(4, 2, 1, True, 22, 23)], {1, 2, 3, 4})[0]
    assert "two primaries" in violations([*sound, Commit(4, 3, 3, True, 22, 23)], {1, 2, 3, 4})[0]


@pytest.mark.parametrize(("role", "passes"), [("primary", True), ("replica", False)])
def test_the_holder_of_the_lock_gets_no_connection_before_its_promotion(role, passes):
    async def answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 200 OK\r\n\r\n")
        await asyncio.sleep(0.01)
        writer.write(json.dumps({"role": role}).encode())
        writer.close()

    async def check():
        async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            return await NetworkProbe("127.0.0.1").failure(port, parse_check(database().primary, timeout_s=60))

    assert (asyncio.run(check()) is None) == passes
