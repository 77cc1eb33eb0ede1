"""ZooKeeper's Java client 3.9, with Netty and a PEM trust store, against a real secured node."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from loggos.security.grants import Grant, Operation, ResourceType
from tests.interop import zookeeper
from tests.skip_ledger import has_java_compiler

pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.full]

PROGRAM = Path(zookeeper.__file__).with_name("java") / "SignedIn.java"


def test_it_is_rejected_without_credentials_and_keeps_session_and_watches_when_its_grants_change(secured):
    if why := zookeeper.missing():
        pytest.skip(why)
    if not has_java_compiler():
        pytest.skip("no java compiler, so no program on zookeeper's API")
    user = secured.add_user("zk-java", (Operation.ALL, ResourceType.ZNODE, "/java"))
    settings = {
        "zookeeper.client.secure": "true",
        "zookeeper.clientCnxnSocket": "org.apache.zookeeper.ClientCnxnSocketNetty",
        "zookeeper.ssl.trustStore.location": secured.ca_file,
        "zookeeper.ssl.trustStore.type": "PEM",
        "org.slf4j.simpleLogger.defaultLogLevel": "error",
    }
    options = [f"-D{name}={value}" for name, value in settings.items()]
    command = [*zookeeper.JAVA, *options, "-cp", zookeeper.class_path(), str(PROGRAM), user.cluster[0]]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as java:
        try:
            print(f"{user.user}:{user.secret}", file=java.stdin, flush=True)
            lines = [java.stdout.readline().strip() for _ in range(3)]
            assert lines == ["anonymous NOAUTH", "wrong AuthFailed", "signed in [] NOAUTH"]
            secured.api.call("grants/change", add=[Grant("user:zk-java", ResourceType.ZNODE, "/java-more", Operation.READ)])
            assert java.stdout.readline().strip() == "reconnected NodeDataChanged"
        finally:
            java.kill()
