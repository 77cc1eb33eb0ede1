"""`loggos client-config`: the settings with which a stock client uses a cluster, as the user of a profile."""

from __future__ import annotations

import ipaddress
import os
import shlex
import socket
import ssl
import stat
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final

from msgspec.structs import replace
from typer import Argument, Option

from loggos.base.addresses import split_address
from loggos.base.errors import ConfigError
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.connection import AdminOptions
from loggos.cli.exit_codes import warn
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, ProfileOption, cluster_rules
from loggos.cli.probe import require_service
from loggos.cli.s3_settings import S3_CLIENTS, S3Access
from loggos.client.resolver.probe import node_configuration, parse_cluster
from loggos.client.resolver.target import Source
from loggos.protocols.api.access_keys import ACCESS_KEYS_CREATE, ACCESS_KEYS_LIST
from loggos.protocols.kafka.client_timeouts import LIBRDKAFKA_TIMEOUTS
from loggos.security.private_files import write_private
from loggos.security.profile import Profile, load_profile, location_beside
from loggos.security.profile_sockets import open_socket

_TIMEOUT_S: Final = 5.0
_ACCESS_KEY_FILE: Final = "access-key"
_BY_ADDRESS: Final = "<property><name>hadoop.security.token.service.use_ip</name><value>false</value></property>"


class Target:
    """The context in which `loggos client-config` generates a client's settings.

    It holds a user's addresses and credentials (`profile`), and a directory for the files that those settings refer to.
    """

    def __init__(self, profile: Profile, directory: Path) -> None:
        self.profile = profile
        self.directory = Path(os.path.expanduser(directory)).resolve()
        self.zookeeper = ",".join(profile.cluster)
        self.credentials = f"{profile.user}:{profile.secret}"

    def write(self, name: str, text: str) -> str:
        """Write a file for a client's settings into the output directory, readable only by its owner, and return its path."""
        try:
            write_private(self.directory / name, text.encode())
        except OSError as error:
            raise ConfigError(f"cannot write into {self.directory}: {error.strerror}: name another with --directory") from None
        return str(self.directory / name)

    def ca_file(self) -> str:
        """Write the trusted CAs as a PEM file, and return its path."""
        return self.write("ca.pem", self.profile.ca)

    def zookeeper_hosts(self) -> str:
        """Return the ZooKeeper connection string. Raises ConfigError if the profile has no valid one."""
        return ",".join(self.checked(parse_cluster(self.zookeeper)))

    def addresses(self, service: str) -> list[str]:
        """Return the "host:port" of "kafka" or "webhdfs" on each node that responds. Raises CommandError if there is none."""
        return self.checked(require_service(self.zookeeper, self.profile, service))

    def checked(self, addresses: Sequence[str]) -> list[str]:
        """Return the "host:port" `addresses`, after a warning for each one whose certificate a stock client will not accept.

        Loggos's own clients verify a fixed name, so they also work through an address that the certificate lacks.
        """
        for address in addresses:
            host = split_address(address)[0]
            if reason := self.distrust(address, host):
                fix = f"add {host} to security.names, or run `loggos secure update-profile`"
                warn(f"the client will not accept the certificate of {address} ({reason}): {fix}")
        return list(addresses)

    def distrust(self, address: str, name: str) -> str:
        """Return why the certificate at `address` is not valid for the host `name`, or "" if it is, or the node is down."""
        try:
            with open_socket(self.profile, split_address(address), _TIMEOUT_S) as plain:
                self.profile.ssl_context().wrap_socket(plain, server_hostname=name).close()
        except OSError as error:
            return error.verify_message if isinstance(error, ssl.SSLCertVerificationError) else ""
        return ""


def _python_call(imports: str, assignment: str, **arguments: str) -> str:
    """Return Python code that creates a client: the lines `imports`, and then a call that begins with `assignment`.

    `arguments` are the keyword arguments of that call, with source code as their values.
    """
    lines = "".join(f"    {name}={value},\n" for name, value in arguments.items())
    return f"{imports}\n\n{assignment}(\n{lines})"


def _properties(settings: dict[str, str]) -> str:
    return "\n".join(f"{name}={value}" for name, value in settings.items())


def _java_properties(settings: dict[str, str]) -> str:
    """Return settings as a properties file, which Java reads as Latin-1 with backslash escapes."""

    def escaped(value: str) -> str:
        units = memoryview(value.encode(f"utf-16-{sys.byteorder[0]}e", "surrogatepass")).cast("H")
        return "".join(chr(unit) if " " <= chr(unit) <= "~" and chr(unit) != "\\" else f"\\u{unit:04x}" for unit in units)

    return _properties({name: escaped(value) for name, value in settings.items()})


def _kazoo(target: Target) -> str:
    return _python_call(
        "from kazoo.client import KazooClient",
        "client = KazooClient",
        hosts=repr(target.zookeeper_hosts()),
        use_ssl="True",
        ca=repr(target.ca_file()),
        check_hostname="True",
        auth_data=repr([("digest", target.credentials)]),
    )


def _zookeeper_java(target: Target) -> str:
    settings = {
        "zookeeper.clientCnxnSocket": "org.apache.zookeeper.ClientCnxnSocketNetty",
        "zookeeper.client.secure": "true",
        "zookeeper.sasl.client": "false",  # or the client expects the address's reverse-DNS name in the certificate
        "zookeeper.ssl.trustStore.location": target.ca_file(),
        "zookeeper.ssl.trustStore.type": "PEM",
    }
    usage = f'# Connect to {target.zookeeper_hosts()}, then call addAuthInfo("digest", "{target.credentials}".getBytes())'
    return f"{usage}\n{_java_properties(settings)}"


def _librdkafka(target: Target) -> str:
    return _properties(
        {
            "bootstrap.servers": ",".join(target.addresses("kafka")),
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": target.ca_file(),
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": target.profile.user,
            "sasl.password": target.profile.secret,
            **{name: str(value) for name, value in LIBRDKAFKA_TIMEOUTS.items()},
        }
    )


def _python_kafka_arguments(target: Target) -> dict[str, str]:
    return {
        "bootstrap_servers": repr(target.addresses("kafka")),
        "security_protocol": repr("SASL_SSL"),
        "sasl_mechanism": repr("SCRAM-SHA-256"),
        "sasl_plain_username": repr(target.profile.user),
        "sasl_plain_password": repr(target.profile.secret),
    }


def _aiokafka(target: Target) -> str:
    context = f"ssl.create_default_context(cafile={target.ca_file()!r})"
    imports = "import ssl\n\n# AIOKafkaProducer(**settings), AIOKafkaConsumer(topic, **settings)"
    return _python_call(imports, "settings = dict", **_python_kafka_arguments(target), ssl_context=context)


def _kafka_python(target: Target) -> str:
    usage = "# KafkaProducer(**settings), KafkaConsumer(topic, **settings)"
    return _python_call(usage, "settings = dict", **_python_kafka_arguments(target), ssl_cafile=repr(target.ca_file()))


def _kafka_java(target: Target) -> str:
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    return _java_properties(
        {
            "bootstrap.servers": ",".join(target.addresses("kafka")),
            "security.protocol": "SASL_SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": target.ca_file(),
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.jaas.config": f'{module} required username="{target.profile.user}" password="{target.profile.secret}";',
        }
    )


def _hdfscli(target: Target) -> str:
    urls = ";".join(f"https://{address}" for address in target.addresses("webhdfs"))
    lines = (
        "import hdfs\nimport requests\n",
        "session = requests.Session()",
        f"session.auth = {(target.profile.user, target.profile.secret)!r}",
        f"session.verify = {target.ca_file()!r}",
        "session.trust_env = False  # otherwise REQUESTS_CA_BUNDLE would replace the cluster's CA",
        f"client = hdfs.Client({urls!r}, session=session)",
    )
    return "\n".join(lines)


def _fsspec(target: Target) -> str:
    host, port = split_address(target.addresses("webhdfs")[0])
    call = _python_call(
        "import fsspec",
        "fs = fsspec.filesystem",
        protocol=repr("webhdfs"),
        host=repr(f"[{host}]" if ":" in host else host),
        port=str(port),
        use_https="True",
        session_verify=repr(target.ca_file()),
        user=repr(target.profile.user),
        password=repr(target.profile.secret),
    )
    return f"{call}\nfs.session.trust_env = False  # otherwise REQUESTS_CA_BUNDLE would replace the cluster's CA"


def _hadoop(target: Target) -> str:
    from loggos.analytics.tables.reader_settings import nameservice_of
    from loggos.client.files.filesystem import LoggosFileSystem
    from loggos.client.files.hadoop_credentials import write_hadoop_credentials

    target.addresses("webhdfs")
    names = (node_configuration(address, target.profile, _TIMEOUT_S).get("cell") for address in target.profile.cluster)
    files = LoggosFileSystem(target.zookeeper, profile=target.profile)
    written = write_hadoop_credentials(files, target.directory, nameservice=nameservice_of(next(filter(None, names), "")))
    for address in written.addresses:
        host = split_address(address)[0]
        with suppress(OSError, ValueError):  # Hadoop does not look up a host name
            ipaddress.ip_address(host)  # raises ValueError for a host name
            name = socket.gethostbyaddr(host)[0]
            if target.distrust(address, name):
                warn(f"Hadoop reaches {host} as {name}, which its certificate lacks: add the printed property to core-site.xml")
    lines = (
        f"# hdfs dfs -ls swebhdfs://{written.addresses[0]}/",
        "# The token is valid for 7 days. Run this command again to renew it.",
        "# If Hadoop misses a node's reverse-DNS name in its certificate, add this to core-site.xml:",
        f"# {_BY_ADDRESS}",
        f"export HADOOP_TOKEN_FILE_LOCATION={shlex.quote(str(written.token_file))}",
        f'export HADOOP_CLASSPATH={shlex.quote(str(target.directory))}"${{HADOOP_CLASSPATH:+:$HADOOP_CLASSPATH}}"',
        "export HADOOP_USER_CLASSPATH_FIRST=true  # or an ssl-client.xml in Hadoop's own configuration would be used",
    )
    return "\n".join(lines)


def _curl(target: Target) -> str:
    address = target.addresses("webhdfs")[0]
    quoted = target.ca_file().replace("\\", "\\\\").replace('"', '\\"')
    usage = f"# curl --config THIS_FILE 'https://{address}/webhdfs/v1/?op=LISTSTATUS'"
    return f'{usage}\ncacert = "{quoted}"\nuser = "{target.credentials}"\nlocation'


def _secured_s3(target: Target, admin: AdminOptions) -> S3Access:
    """Return the user's access to S3. The key is saved and used again, so that repeating the command does not add keys."""
    endpoint = f"https://{target.addresses('webhdfs')[0]}"
    ca_file = target.ca_file()
    api = admin.client()
    keys = api.send(ACCESS_KEYS_LIST(user=target.profile.user))
    valid = [each["access_key_id"] for each in keys if each["is_readable"]]
    with suppress(OSError, ValueError):
        key_id, secret = (target.directory / _ACCESS_KEY_FILE).read_text().split()
        if key_id in valid:
            return S3Access(endpoint, key_id, secret, ca_file)
    key = api.send(ACCESS_KEYS_CREATE())
    access = S3Access(endpoint, key["access_key_id"], key["secret_access_key"], ca_file)
    target.write(_ACCESS_KEY_FILE, f"{access.key_id} {access.secret}\n")
    return access


def _unsecured_s3(cluster: ClusterChoice) -> S3Access:
    """Return access to S3 as the owner of the root directory, who may create buckets."""
    from loggos.client.files.filesystem import LoggosFileSystem
    from loggos.security.access_keys import UNCHECKED_SECRET

    endpoint = f"http://{require_service(cluster.hosts, None, 'webhdfs')[0]}"
    return S3Access(endpoint, LoggosFileSystem(cluster.hosts).info("/")["owner"], UNCHECKED_SECRET)


CLIENTS: Final[dict[str, Callable[[Target], str]]] = {
    "kazoo": _kazoo,
    "zookeeper-java": _zookeeper_java,
    "librdkafka": _librdkafka,
    "confluent-kafka": _librdkafka,
    "aiokafka": _aiokafka,
    "kafka-python": _kafka_python,
    "kafka-java": _kafka_java,
    "hdfscli": _hdfscli,
    "fsspec": _fsspec,
    "hadoop": _hadoop,
    "curl": _curl,
}
_NAMES: Final = (*CLIENTS, *S3_CLIENTS)


@cluster_rules("prefers_profile")
def client_config(
    client: Annotated[str, Argument(metavar="CLIENT", help=f"One of: {', '.join(_NAMES)}", autocompletion=lambda: [*_NAMES])],
    directory: Annotated[
        Path | None, Option(metavar="DIR", help="Where to write files such as ca.pem [default: the profile's path with .d]")
    ] = None,
    profile: ProfileOption = None,
    cluster: ClusterOption = DEFAULT_CHOICE,
) -> None:
    """Print the settings with which a stock client uses a secured cluster.

    The output holds the user's secret, so protect it like the profile. For an S3 client it holds an access key, which is created
    once and saved in the directory. S3 clients also get settings for a cluster without security.

    Example: loggos client-config kafka-java --profile alice.profile
    """
    name = client.lower()
    if name not in _NAMES:
        raise ConfigError(f"there are no settings for {client!r}: choose from {', '.join(_NAMES)}")
    if profile is None and name in S3_CLIENTS and not cluster.profile:
        print(S3_CLIENTS[name](_unsecured_s3(cluster)))
        return
    if profile is None:
        raise ConfigError("the settings are made from a profile: name one with --profile or LOGGOS_PROFILE")
    loaded = load_profile(profile)
    if cluster.source in (Source.ARGUMENT, Source.CONTEXT):
        loaded = replace(loaded, cluster=tuple(cluster.hosts.split(",")))
    target = Target(loaded, directory or Path(f"{profile}.d"))
    admin = AdminOptions(cluster, profile)
    settings = CLIENTS[name](target) if name in CLIENTS else S3_CLIENTS[name](_secured_s3(target, admin))
    if host := location_beside(profile).inner_host:
        warn(f"this node is behind NAT, so the settings name it as {host}: for a client elsewhere, run the command there")
    if loaded.ssh:
        warn("this client does not use the profile's ssh: outside the nodes' network, it needs a VPN")
    if name != "hadoop":  # whose settings only name files
        _protect_output()
    print(settings)


def _protect_output() -> None:
    """Take other users' access away from the file to which standard output is redirected. Raises ConfigError."""
    try:
        mode = os.fstat(sys.stdout.fileno()).st_mode
    except OSError:
        return
    if stat.S_ISREG(mode) and mode & stat.S_IROTH:
        try:
            os.fchmod(sys.stdout.fileno(), stat.S_IMODE(mode) & stat.S_IRWXU)
        except OSError:
            raise ConfigError("every user of this machine could read the secret in the output file: `chmod o=` it") from None
        warn("the output file holds a secret, so only its owner may read it from now on")
