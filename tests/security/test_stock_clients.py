"""Every stock client, with exactly the settings that `loggos client-config` prints and writes.

Each client writes a value and reads it back as a user with grants on one prefix. Then the credentials are taken out of the
settings, and the same program must fail. The settings meet what real machines have: a directory with a space and an accent in its
name, $REQUESTS_CA_BUNDLE, and a reverse-DNS name that the node's certificate lacks.
"""

from __future__ import annotations

import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import certifi
import pytest
from msgspec.structs import replace

from loggos.cli.client_config import CLIENTS
from loggos.cli.main import build_app
from loggos.client.grants import make_grants
from loggos.security.certificates import create_authority
from tests.cli.kit import DEADLINE_S, LOGGOS, environment
from tests.client.files.servers import hadoop_in
from tests.interop import kafka, zookeeper

pytestmark = [pytest.mark.process, pytest.mark.interop]

VALUE = "stored-value"
REJECTED_MS = 2_000  # Kafka's clients retry a closed connection until their timeout


class Run(NamedTuple):
    """One run of a client: its `settings`, the `name` of its topic, znode or directory, and where it works."""

    settings: str
    name: str
    directory: Path
    is_signed_in: bool

    @property
    def timeout_ms(self) -> int:
        return DEADLINE_S * 1000 if self.is_signed_in else REJECTED_MS

    def saved(self, more: str = "") -> str:
        """Save the settings as the shell's `>` does, and return the path."""
        (self.directory / "settings").write_text(self.settings + more, encoding="utf-8")
        return str(self.directory / "settings")

    def output(self, *command: str, given: str = "") -> str:
        variables = environment(REQUESTS_CA_BUNDLE=certifi.where(), no_proxy="*", LC_ALL="C.UTF-8")
        options = {"cwd": self.directory, "env": variables, "timeout": DEADLINE_S, "encoding": "utf-8"}
        return subprocess.run(
            command, input=given, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False, **options
        ).stdout

    def reverse_dns(self) -> str:
        """Return the JVM option with which the node's address has a name that is not in its certificate, as in a cloud."""
        (self.directory / "hosts").write_text(f"127.0.0.1 reverse-name.test localhost {socket.gethostname()}\n")
        return f"-Djdk.net.hosts.file={self.directory / 'hosts'}"


def python(program: str, prefix: str = "{}") -> Callable[[Run], str]:
    """A client whose settings are Python code, or become code in `prefix`. `program` follows them."""

    def use(run: Run) -> str:
        constants = f"NAME, VALUE, TIMEOUT_MS = {run.name!r}, {VALUE.encode()!r}, {run.timeout_ms}"
        return run.output(sys.executable, "-", given="\n".join((constants, prefix.format(run.settings), program)))

    return use


KAZOO = """
client.start(300)
client.create(f"/{NAME}/z", VALUE, makepath=True)
print(client.get(f"/{NAME}/z")[0])
"""
LIBRDKAFKA = """
from confluent_kafka import Consumer, Producer
assert settings["socket.timeout.ms"] == "10000", "it would wait 60 s for a broker that hangs"
producer = Producer(settings)
producer.list_topics(timeout=TIMEOUT_MS / 1000)
producer.produce(NAME, VALUE)
producer.flush()
consumer = Consumer({**settings, "group.id": NAME, "auto.offset.reset": "earliest"})
consumer.subscribe([NAME])
print(consumer.poll(300).value())
"""
AIOKAFKA = """
import asyncio
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
async def main():
    async with AIOKafkaProducer(**settings) as producer:
        await producer.send_and_wait(NAME, VALUE)
    async with AIOKafkaConsumer(NAME, **settings, auto_offset_reset="earliest") as consumer:
        print((await consumer.getone()).value)
asyncio.run(main())
"""
KAFKA_PYTHON = """
from kafka import KafkaConsumer, KafkaProducer
KafkaProducer(**settings, bootstrap_timeout_ms=TIMEOUT_MS, max_block_ms=TIMEOUT_MS).send(NAME, VALUE).get(300)
print(next(KafkaConsumer(NAME, **settings, auto_offset_reset="earliest")).value)
"""
HDFSCLI = """
client.write(f"/{NAME}/f", VALUE)
with client.read(f"/{NAME}/f") as reader:
    print(reader.read())
"""
FSSPEC = """
fs.pipe_file(f"/{NAME}/f", VALUE)
print(fs.cat_file(f"/{NAME}/f"))
"""


def curl(run: Run) -> str:
    if shutil.which("curl") is None:
        pytest.skip("curl is not installed")
    (run.directory / "f").write_text(VALUE)
    listing = re.search("'(https://.*)'", run.settings)[1]
    url = listing.replace("?op=LISTSTATUS", f"{run.name}/f?op=")
    command = ("curl", "--silent", "--show-error", "--config", run.saved())
    return run.output(*command, "-T", "f", url + "CREATE") + run.output(*command, url + "OPEN")


def zookeeper_shell(run: Run) -> str:
    if why := zookeeper.missing():
        pytest.skip(why)
    hosts = re.search(r"Connect to (\S+),", run.settings)[1]
    lines = [f"addauth digest {digest}" for digest in re.findall(r'addAuthInfo\("digest", "(.*)"', run.settings)]
    lines += [f"create /{run.name} stored", f"set /{run.name} {VALUE}", f"get /{run.name}", "quit"]
    java = [*zookeeper.JAVA, run.reverse_dns(), "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", zookeeper.class_path()]
    shell = ["org.apache.zookeeper.ZooKeeperMain", "-server", hosts, "-client-configuration", run.saved()]
    return run.output(*java, *shell, given="\n".join(lines) + "\n")


def kafka_tools(run: Run) -> str:
    if why := kafka.missing():
        pytest.skip(why)
    servers = re.search("bootstrap.servers=(.*)", run.settings)[1]

    def tool(main: str, *words: str, given: str = "") -> str:
        java, *rest = kafka.java(f"org.apache.kafka.tools.{main}", "--bootstrap-server", servers, "--topic", run.name, *words)
        return run.output(java, run.reverse_dns(), *rest, "--command-config", run.saved(), given=given)

    sent = tool("ConsoleProducer", "--sync", "--max-block-ms", str(run.timeout_ms), given=VALUE + "\n")
    if "Exception" in sent:
        return sent
    return tool("consumer.ConsoleConsumer", "--group", run.name, "--from-beginning", "--max-messages", "1")


def hadoop_shell(run: Run, *, has_reverse_name: bool = False) -> str:
    """`hdfs dfs` is a script that starts FsShell. This orders the class path as it does, and has a site's own ssl-client.xml."""
    hadoop = hadoop_in(run.directory)
    (run.directory / "conf/ssl-client.xml").write_text("<configuration/>\n")
    if has_reverse_name:
        site = "".join(re.findall("<property>.*</property>", run.settings))
        (run.directory / "conf/core-site.xml").write_text(f"<configuration>{site}</configuration>\n")
    (run.directory / "f").write_text(VALUE)
    url = re.search(r"swebhdfs://\S+", run.settings)[0] + run.name
    script = """
        . ./settings
        if [ -n "$HADOOP_USER_CLASSPATH_FIRST" ]; then CLASSPATH="$HADOOP_CLASSPATH:$1"; else CLASSPATH="$1:$HADOOP_CLASSPATH"; fi
        export CLASSPATH
        url="$2"
        shift 2
        "$@" -mkdir -p "$url" && "$@" -put f "$url/f" && "$@" -cat "$url/f"
    """
    run.saved()
    java = [*zookeeper.JAVA, *([run.reverse_dns()] if has_reverse_name else []), "org.apache.hadoop.fs.FsShell"]
    return run.output("sh", "-c", script, "sh", hadoop.class_path, url, *java)


class Client(NamedTuple):
    """How to `use` a client, the lines of its settings that hold `credentials`, and what it prints when it is `rejected`."""

    name: str
    use: Callable[[Run], str]
    credentials: str
    rejected: str


AS_DICT = 'settings = dict(line.split("=", 1) for line in """{}""".splitlines())'
FULL = pytest.mark.full
TABLE = {
    "kazoo": (Client("kazoo", python(KAZOO), "auth_data", "NoAuthError"), ()),
    "librdkafka": (Client("librdkafka", python(LIBRDKAFKA, AS_DICT), "sasl", "Failed to get metadata"), ()),
    "aiokafka": (Client("aiokafka", python(AIOKAFKA), "sasl", "KafkaConnectionError"), ()),
    "kafka-python": (Client("kafka-python", python(KAFKA_PYTHON), "sasl", "KafkaTimeoutError|KafkaConnectionError"), ()),
    "hdfscli": (Client("hdfscli", python(HDFSCLI), "session.auth", "Authentication failure"), ()),
    "fsspec": (Client("fsspec", python(FSSPEC), "password", "Authentication required"), ()),
    "curl": (Client("curl", curl, "^user", "Authentication required"), ()),
    "zookeeper-java": (Client("zookeeper-java", zookeeper_shell, None, "Insufficient permission"), FULL),
    "kafka-java": (Client("kafka-java", kafka_tools, "sasl", "TimeoutException"), FULL),
    "hadoop": (Client("hadoop", hadoop_shell, "export HADOOP_TOKEN", "Unauthorized"), FULL),
    "hadoop-reverse-dns": (
        Client("hadoop", lambda run: hadoop_shell(run, has_reverse_name=True), "export HADOOP_TOKEN", "Unauthorized"),
        FULL,
    ),
}


def test_the_table_has_every_client():
    assert {CLIENTS[client.name] for client, _ in TABLE.values()} == set(CLIENTS.values())


@pytest.mark.parametrize("row", [pytest.param(row, marks=marks) for row, (_, marks) in TABLE.items()])
def test_it_works_signed_in_and_is_rejected_without_credentials(row, secured, tmp_path, capsys):
    client, name = TABLE[row][0], f"stock-{row}"
    profile = secured.add_user(name)
    prefixes = {"coordination": f"/{name}", "files": f"/{name}", "streams": name}
    grants = [grant for each in prefixes.items() for grant in make_grants(name, *each, (), is_exact=False, is_deny=False)]
    secured.api.call("grants/change", add=grants)
    path = tmp_path / "José García" / "user.profile"
    profile.save(path)
    words = ["client-config", client.name, "--profile", str(path)]
    build_app(words=words)(words, standalone_mode=False)
    settings, warnings = capsys.readouterr()

    output = client.use(Run(settings, name, tmp_path, is_signed_in=True))
    assert VALUE in output and not re.search(client.rejected, output), output + warnings

    if client.credentials is None:
        anonymous = settings.replace("addAuthInfo", "")
    else:
        anonymous = "".join(line for line in settings.splitlines(keepends=True) if not re.search(client.credentials, line))
    output = client.use(Run(anonymous.replace("SASL_SSL", "SSL"), name, tmp_path, is_signed_in=False))
    assert re.search(client.rejected, output) and VALUE not in output, output
    assert profile.secret not in secured.log()


def test_it_warns_of_a_certificate_that_the_client_will_not_accept_and_protects_its_output(secured, tmp_path):
    replace(secured.admin, ca=create_authority("other", 1_700_000_000).certificate).save(tmp_path / "profile")
    with (tmp_path / "settings").open("w") as output:
        (tmp_path / "settings").chmod(0o644)
        command = [*LOGGOS, "client-config", "kazoo", "--profile", tmp_path / "profile"]
        done = subprocess.run(command, stdout=output, stderr=subprocess.PIPE, env=environment(), text=True, check=True)
    certificate, mode = done.stderr.splitlines()
    assert "will not accept the certificate" in certificate and "only its owner" in mode
    assert (tmp_path / "settings").stat().st_mode & 0o777 == 0o600
