"""Real peers on loopback: Apicurio Registry, and Debezium in Kafka Connect, which reads a PostgreSQL."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from tests.fleet import databases
from tests.interop import maven
from tests.reserved_ports import free_ports
from tests.waiting import wait_for

CONNECT = (
    "org.apache.kafka:connect-runtime:4.4.0",
    "io.debezium:debezium-connector-postgres:3.7.1.Final",
    "org.slf4j:slf4j-simple:1.7.36",
)
AVRO_CONVERTER = ("io.apicurio:apicurio-registry-utils-converter:2.6.13.Final",)
APICURIO = "2.3.1.Final"
JAVA = ("java", "-Xmx600m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Duser.timezone=UTC")
START_S = 240


@cache
def apicurio_archive():
    folder = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "loggos" / "java"
    archive = folder / f"apicurio-registry-app-{APICURIO}-all.tar.gz"
    if not archive.exists() and shutil.which("mvn"):
        artifact = f"-Dartifact=io.apicurio:apicurio-registry-app:{APICURIO}:tar.gz:all"
        subprocess.run(["mvn", "-q", "-B", "dependency:copy", artifact, f"-DoutputDirectory={folder}"], check=False)
    return archive if archive.exists() else None


def are_installed():
    has_programs = shutil.which("java") and databases.are_installed()
    return bool(has_programs and apicurio_archive() and maven.class_path(CONNECT) and maven.class_path(AVRO_CONVERTER))


@contextmanager
def _java(arguments, log, ready, times=1):
    with log.open("w") as output, subprocess.Popen([*JAVA, *arguments], stdout=output, stderr=output, cwd=log.parent) as process:

        def is_ready():
            text = log.read_text()
            assert process.poll() is None and "unrecoverable exception" not in text, text[-5000:]
            return text.count(ready) >= times

        try:
            wait_for(is_ready, f"{ready} in {log}", START_S)
            yield
        finally:
            process.kill()


@contextmanager
def running_apicurio(folder):
    """Yield the URL of the Confluent-compatible API."""
    subprocess.run(["tar", "xf", apicurio_archive(), "-C", folder], check=True)
    [port] = free_ports(1)
    options = ["-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}", "-Dregistry.enable.sentry=false"]
    with _java([*options, "-jar", f"apicurio-registry-app-{APICURIO}-runner.jar"], folder / "registry.log", "Listening on"):
        yield f"http://127.0.0.1:{port}/apis/ccompat/v6"


def converters(options):
    """Return a connector's settings that apply `options` to the converters of both keys and values."""
    return {f"{part}.converter{name}": value for part in ("key", "value") for name, value in options.items()}


@contextmanager
def running_debezium(folder, brokers, setup, connectors):
    """Run the SQL `setup`, start `connectors` (settings by topic prefix), and yield a function that runs more SQL."""
    postgres_port, redis_port, rest_port = free_ports(3)
    worker = {
        "bootstrap.servers": brokers,
        "listeners": f"http://127.0.0.1:{rest_port}",
        "offset.storage.file.filename": folder / "offsets",
        "plugin.discovery": "service_load",
        **converters({"": "org.apache.kafka.connect.json.JsonConverter"}),
    }
    (folder / "worker.properties").write_text("".join(f"{name}={value}\n" for name, value in worker.items()))
    common = {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": "127.0.0.1",
        "database.port": str(postgres_port),
        "database.user": "app",
        "database.dbname": "postgres",
        "plugin.name": "pgoutput",
        "topic.creation.default.partitions": "1",
        "topic.creation.default.replication.factor": "1",
    }
    for name, settings in connectors.items():
        names = dict.fromkeys(("name", "topic.prefix", "slot.name"), name)
        (folder / f"{name}.json").write_text(json.dumps(common | names | settings))
    arguments = ["-cp", f"{maven.class_path(CONNECT)}:{maven.class_path(AVRO_CONVERTER)}"]
    arguments += ["org.apache.kafka.connect.cli.ConnectStandalone", "worker.properties", *(f"{name}.json" for name in connectors)]
    with databases.running_databases(postgres_port, redis_port, postgres_options=["--wal_level=logical"]) as urls:

        def execute(sql):
            psql = [databases.program("psql"), "-Xq", "-v", "ON_ERROR_STOP=1", urls["DATABASE_URL"]]
            subprocess.run(psql, input=sql.encode(), check=True)

        execute(f"{setup}; CREATE PUBLICATION dbz_publication FOR ALL TABLES")
        with _java(arguments, folder / "connect.log", "Processing messages", len(connectors)):
            yield execute
