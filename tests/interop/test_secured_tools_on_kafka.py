"""`loggos sql` and `loggos topic mirror` against an Apache Kafka that requires TLS, SASL or a client certificate."""

import json
import time
from types import SimpleNamespace

import pytest
from confluent_kafka.admin import AdminClient, ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion
from cryptography import x509
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, load_pem_private_key, pkcs12

from loggos.base.errors import LoggosError
from loggos.security.certificates import create_authority, issue_certificate
from loggos.security.kafka_settings import librdkafka_settings
from tests.cli.kit import invoke
from tests.interop import kafka
from tests.reserved_ports import free_ports
from tests.security.secured import secured_cluster

pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.full]
PASSWORD = "a=b,c d#"
USER = {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN", "sasl.username": "reader", "sasl.password": PASSWORD}
CERTIFICATE = {"security.protocol": "SSL", "ssl.certificate.location": "{}/own.pem", "ssl.key.location": "{}/own.pem"}


def run(*words, stdin=b""):
    result = invoke(words, stdin, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result


def write_certificates(folder):
    authority = create_authority("test", time.time())
    own = issue_certificate(authority, 0, [kafka.HOST], time.time()).encode()
    (folder / "ca.pem").write_text(authority.certificate)
    (folder / "other.pem").write_text(create_authority("other", time.time()).certificate)
    (folder / "own.pem").write_bytes(own)
    identity = (load_pem_private_key(own, None), x509.load_pem_x509_certificate(own))
    (folder / "own.p12").write_bytes(pkcs12.serialize_key_and_certificates(None, *identity, None, BestAvailableEncryption(b"pw")))


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    if why := kafka.missing():
        pytest.skip(why)
    folder = tmp_path_factory.mktemp("kafka")
    write_certificates(folder)
    names = ("PLAINTEXT", "CONTROLLER", "SSL", "SASL_SSL", "SASL_PLAINTEXT")
    at = {name: f"{kafka.HOST}:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}
    settings = {
        "listeners": ",".join(f"{name}://{address}" for name, address in at.items()),
        "listener.security.protocol.map": ",".join(f"{name}:{name.replace('CONTROLLER', 'PLAINTEXT')}" for name in at),
        "controller.quorum.voters": f"1@{at['CONTROLLER']}",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
        "listener.name.ssl.ssl.client.auth": "required",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": folder / "own.pem",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": folder / "ca.pem",
    }
    modules = dict.fromkeys(("scram-sha-256", "scram-sha-512"), "scram.ScramLoginModule required")
    modules["plain"] = f'plain.PlainLoginModule required user_reader="{PASSWORD}"'
    for listener in ("sasl_ssl", "sasl_plaintext"):
        for mechanism, module in modules.items():
            settings[f"listener.name.{listener}.{mechanism}.sasl.jaas.config"] = f"org.apache.kafka.common.security.{module};"
    kafka.prepare(folder, settings)
    with kafka.started(folder, at["PLAINTEXT"]):
        admin = AdminClient({"bootstrap.servers": at["PLAINTEXT"]})
        for mechanism in (ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512):
            change = UserScramCredentialUpsertion("reader", ScramCredentialInfo(mechanism, 4096), PASSWORD.encode())
            admin.alter_user_scram_credentials([change])["reader"].result()
        run("topic", "send", "orders", "--kafka", at["PLAINTEXT"], stdin=b'{"n": 1}\n{"n": 2}\n')
        run("group", "reset", "billing", "--topic=orders", "--to=1", "--kafka", at["PLAINTEXT"])
        yield SimpleNamespace(folder=folder, at=at)


def options(broker, settings, option="--kafka", address=None):
    path = broker.folder / f"client{option}"
    lines = [f"{name}={value.format(broker.folder)}\n" for name, value in ({"ssl.ca.location": "{}/ca.pem"} | settings).items()]
    path.write_text("".join(lines))
    return option, address or broker.at[settings["security.protocol"]], f"{option}-config", str(path)


@pytest.mark.parametrize(
    "settings",
    [
        USER,
        USER | {"sasl.mechanism": "SCRAM-SHA-256", "security.protocol": "SASL_PLAINTEXT"},
        USER | {"sasl.mechanism": "SCRAM-SHA-512"},
        CERTIFICATE,
        {"security.protocol": "SSL", "ssl.keystore.location": "{}/own.p12", "ssl.keystore.password": "pw"},
    ],
)
def test_sql_reads_topics_and_system_tables(broker, settings):
    at = options(broker, settings)
    assert "orders" in run("sql", "SHOW TABLES", *at).stdout
    query = """SELECT sum(n), max(lag), max(end_offset) FROM topics.orders, system.groups, system.partitions
        WHERE topic = 'orders' AND name = 'billing'"""
    assert run("sql", query, "--format=csv", *at).stdout.splitlines()[1] == "3,1,2"


@pytest.mark.parametrize(
    ("listener", "settings", "message"),
    [
        ("SASL_SSL", USER | {"sasl.password": "wrong"}, "cannot sign in"),
        ("SASL_SSL", USER | {"sasl.password": "wrong", "sasl.mechanism": "SCRAM-SHA-256"}, "cannot sign in"),
        ("SASL_SSL", USER | {"ssl.ca.location": "{}/other.pem"}, "is not accepted"),
        ("SASL_SSL", USER | {"sasl.jaas.config": "x"}, "Java client"),
        ("SASL_SSL", CERTIFICATE, "requires SASL"),
        ("SSL", {"security.protocol": "SSL"}, "client certificate"),
        ("SSL", {"security.protocol": "PLAINTEXT"}, "security.protocol"),
    ],
)
def test_wrong_settings_are_explained(broker, listener, settings, message):
    with pytest.raises(LoggosError, match=message):
        run("sql", "FROM topics.orders", *options(broker, settings, address=broker.at[listener]))


def test_the_certificate_must_name_the_host(broker):
    address = broker.at["SASL_SSL"].replace(kafka.HOST, "localhost")
    with pytest.raises(LoggosError, match="mismatch"):
        run("topic", "ls", *options(broker, USER, address=address))
    run("topic", "ls", *options(broker, USER | {"ssl.endpoint.identification.algorithm": "none"}, address=address))


def test_a_schema_is_a_file_on_apache_kafka(broker, tmp_path):
    at = options(broker, USER)
    command = ("topic", "schema", "set", "orders", "--columns", "pieces int from n", *at)
    with pytest.raises(LoggosError, match="stores no schemas"):
        run(*command)
    (tmp_path / "orders.json").write_text(run(*command, "--dry-run").stdout)
    result = run("sql", "SELECT sum(pieces) FROM topics.orders", "--format=csv", f"--schema={tmp_path}/orders.json", *at)
    assert result.stdout.splitlines()[1] == "3"


def test_each_end_of_a_mirror_has_its_own_settings(broker, tmp_path):
    with secured_cluster(tmp_path / "data") as cluster:
        settings = librdkafka_settings(cluster.admin) | {"ssl.ca.location": str(tmp_path / "ca.pem")}
        (tmp_path / "ca.pem").write_text(settings.pop("ssl.ca.pem"))
        ours = lambda option: options(broker, settings, option, cluster.nodes[0]["kafka"])
        scram = options(broker, USER | {"sasl.mechanism": "SCRAM-SHA-512"}, "--from")
        assert "copied 2 records" in run("topic", "mirror", "orders", *scram, *ours("--to")).stdout
        assert json.loads(run("group", "show", "billing", "--json", *ours("--kafka")).stdout)["positions"][0]["offset"] == 1
        run("topic", "send", "back", "--value=1", *ours("--kafka"))
        run("topic", "schema", "set", "back", "--format=json", *ours("--kafka"))
        result = run("topic", "mirror", "back", *ours("--from"), *options(broker, CERTIFICATE, "--to"))
        assert "the schema is not copied" in result.stderr
    assert run("topic", "tail", "back", "--from=earliest", "--quiet=0", *options(broker, USER)).stdout == "1\n"
