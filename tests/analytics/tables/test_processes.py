"""`loggos table` as a process: under signals and outages, on a secured fleet, after a restore, and with Apache Kafka."""

import json
import random
import signal
import subprocess
import time
from contextlib import ExitStack, contextmanager

import pytest

from loggos import connect
from loggos.analytics.tables.pointers import Pointers
from loggos.testing import start_cluster
from tests.analytics.tables.kit import column, summary
from tests.analytics.tables.test_sink import create_topic, new_sink, send
from tests.backups.test_end_to_end import running
from tests.cli.kit import LOGGOS, environment
from tests.fleet.running import DEADLINE_S, running_fleet
from tests.streams.model.apache import apache_kafka
from tests.waiting import wait_for

pytestmark = pytest.mark.process


def run(*words, code=0):
    done = subprocess.run([*LOGGOS, *map(str, words)], capture_output=True, text=True, env=environment(), input="")
    assert done.returncode == code and "Traceback" not in done.stderr, done.stderr
    return done.stderr if code else done.stdout


@contextmanager
def sink_process(hosts, topic, *options):
    words = [*LOGGOS, "table", "sink", topic, "--json", "--cluster", hosts, *options]
    with subprocess.Popen(words, stdout=subprocess.PIPE, env=environment()) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_rows(client, name, count):
    wait_for(lambda: Pointers(client).find(name) and summary(client, name)["rows"] >= count, f"{count} rows")


def test_sigterm_commits_and_the_commands_manage_the_table(cluster, name):
    where = ("--cluster", cluster.hosts)
    create_topic(cluster.kafka, name)
    send(cluster.kafka, name, range(3))
    with sink_process(cluster.hosts, name, "--every", "1h") as process:
        assert json.loads(process.stdout.readline()) == {"table": name, "rows": 3, "errors": 0, "behind": 0}
        send(cluster.kafka, name, [3])
        process.terminate()
        assert process.wait(DEADLINE_S) == 0
    assert json.loads(run("table", "show", name, "--json", *where))["offsets"] == [{"partition": 0, "offset": 4}]
    assert {each["table"]: each["rows"] for each in json.loads(run("table", "ls", "--json", *where))["tables"]}[name] == 4
    run("table", "rm", name, *where, code=1)
    run("table", "rm", name, "--yes", *where)
    assert "there is no table" in run("table", "show", name, *where, code=1)
    assert "--every" in run("table", "sink", name, "--every", "soon", *where, code=2)


@pytest.mark.full
def test_two_sinks_are_killed_and_paused(cluster, client, name):
    create_topic(cluster.kafka, name, 3)
    draw = random.Random(1)
    with ExitStack() as stack:

        def start():
            return stack.enter_context(sink_process(cluster.hosts, name, "--every", "20ms", "--keep", "2s"))

        sinks = [start(), start()]
        for turn in range(40):
            send(cluster.kafka, name, range(turn * 50, turn * 50 + 50))
            time.sleep(draw.uniform(0, 0.15))  # varies where in its round the signal finds the sink
            draw.shuffle(sinks)
            sinks[0].send_signal(signal.SIGSTOP)
            wait_for_rows(client, name, turn * 50 + 50)
            assert [sink.poll() for sink in sinks] == [None, None]
            if turn % 8 == 7:
                sinks[0].kill()
                sinks[0] = start()
            else:
                sinks[0].send_signal(signal.SIGCONT)
    assert sorted(column(client, name)) == list(range(2000))


@pytest.mark.full
def test_a_sink_outlasts_the_loss_of_the_leader_and_of_all_nodes(name):
    with start_cluster(3, kafka=True, files=True) as cluster, cluster.connect() as client:
        create_topic(cluster.kafka, name, 3, 3)
        with sink_process(cluster.hosts, name, "--every", "200ms") as process:
            send(cluster.kafka, name, range(100))
            wait_for_rows(client, name, 100)
            cluster.faults.kill(cluster.leader())
            send(cluster.kafka, name, range(100, 200))
            wait_for_rows(client, name, 200)
            cluster.faults.heal()
            send(cluster.kafka, name, range(200, 300))
            cluster.faults.kill(1, 2, 3)
            with pytest.raises(subprocess.TimeoutExpired):
                process.wait(15)  # longer than its session lasts
            cluster.faults.heal()
            send(cluster.kafka, name, range(300, 400))
            wait_for_rows(client, name, 400)
        assert sorted(column(client, name)) == list(range(400))


@pytest.mark.full
def test_a_service_on_a_secured_fleet_needs_two_grants_and_a_reader_one(tmp_path):
    service = '[service.sink]\ncommand = "loggos table sink orders --every 1s"\nroles = ["sinks"]\nmemory = "1GiB"\n'
    (tmp_path / "fleet.toml").write_text(service)
    with running_fleet(1, secure=True) as fleet, fleet.cluster.connect() as client:
        client.topic("orders").send_all([{"n": 1}])
        fleet.cli("grant", "role:sinks", "tables", "orders")
        fleet.cli("grant", "role:sinks", "topics", "orders", "--op", "read")
        fleet.cli("fleet", "apply", cwd=tmp_path)
        wait_for_rows(client, "orders", 1)
        wait_for(lambda: "loggos-table-orders" in fleet.cli("group", "ls").stdout, "the sink's group")
        fleet.stop("sink")

        fleet.cli("user", "add", "ann", cwd=tmp_path)
        ann = ("--profile", tmp_path / "ann.profile")
        assert "loggos grant USER tables" in run("table", "ls", *ann, code=1)
        fleet.cli("grant", "ann", "tables", "--op", "read")
        assert "orders" in run("table", "ls", *ann)
        assert "loggos grant USER tables" in run("table", "rm", "orders", "--yes", *ann, code=1)
        assert "loggos grant" in run("table", "sink", "orders", *ann, code=1)
        fleet.cli("grant", "ann", "topics", "orders", "--op", "read")
        client.topic("orders").send_all([{"n": 2}])
        assert "loggos grant USER tables" in run("table", "sink", "orders", *ann, code=1)
        fleet.cli("grant", "ann", "tables")
        run("table", "sink", "orders", "--once", *ann)
        assert column(client, "orders") == [1, 2]
        run("table", "rm", "orders", "--yes", *ann)
        fleet.cli("revoke", "ann", "tables")
        run("table", "ls", *ann, code=1)


@pytest.mark.full
def test_a_sink_continues_in_a_restored_cluster(tmp_path, name):
    with running(tmp_path / "old", 1) as old, connect(old.zookeeper) as client:
        client.topic(name).send_all([{"n": 0}])
        new_sink(client, name).run()
        client.topic(name).send_all([{"n": 1}])
        run("backup", tmp_path / "backups", "--unencrypted", "--cluster", old.zookeeper)
    run("restore", tmp_path / "backups", "--data", tmp_path / "new", "--nodes", 1)
    with running(tmp_path / "new", 1) as new, connect(new.zookeeper) as client:
        assert column(client, name) == [0]
        new_sink(client, name).run()
        assert column(client, name) == [0, 1]


@pytest.mark.full
@pytest.mark.interop
def test_apache_kafka_as_the_source(cluster, client, tmp_path, name):
    (tmp_path / "client.properties").write_text("# settings\nclient.id = sink\n")
    with apache_kafka(tmp_path) as kafka:
        servers = kafka._address
        create_topic(servers, name, 2)
        for start, options in ((0, ()), (50, ("--kafka-config", tmp_path / "client.properties"))):
            send(servers, name, range(start, start + 50))
            run("table", "sink", name, "--once", "--cluster", cluster.hosts, "--kafka", servers, *options)
        assert name in run("group", "show", f"loggos-table-{name}", "--kafka", servers)
    assert sorted(column(client, name)) == list(range(100))
