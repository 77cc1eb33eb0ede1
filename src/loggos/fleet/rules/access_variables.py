"""Recognises the variables of `env` that give a workload access to something: addresses, credentials, buckets and groups.

The state machine must not call these functions. They may recognise more in a later release, and a journal has to replay alike.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Final

from loggos.fleet.specs.uses import REFERENCE
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.protocols.routes import split_route

# The scheme, the login and the server of a URL. A server may be a list, as in MongoDB's URLs.
_URL: Final = re.compile(r"(?i)\b([a-z][a-z0-9+.-]*)://(?:([^\s/]*)@)?((?:(?!,\w+://)[^\s/?#;'\"])*)")
# A server outside a URL: an IPv4 address, a name or IPv6 address with a port, or a setting such as "host=db".
# After a name without a dot, a short number is more likely a version, as in "node:22".
_SERVER: Final = re.compile(
    r"(?i)(?<![\w./:${-])(?:(\d{1,3}(?:\.\d{1,3}){3})(?![\w./-])|([a-z][\w-]*(?:\.[\w-]+)+|\[[\da-f:]+\]):\d{2,5}\b"
    r"|([a-z][\w-]*):\d{4,5}(?![\w.-]))"
    r"|\b(?:host|hostaddr|server|data source)=([^\s;&]+)"
)
_AWS_RESOURCE: Final = re.compile(r"\barn:aws[\w-]*:[\w:/.*-]+")
_PASSWORD_SETTING: Final = re.compile(r"(?i)\b(?:password|pwd|AccountKey|SharedAccessKey)=([^\s;&]+)")  # in a connection string
_ADDRESS_NAME: Final = re.compile(r"(?i)(HOST(NAME)?|(^|_)(ADDR(ESS)?|SERVERS?|BROKERS?|BOOTSTRAP|ENDPOINTS?|CLUSTER))$")
_LISTENER_NAME: Final = re.compile(r"(?i)BIND|LISTEN|ALLOW|TRUSTED")
_BARE_ADDRESS_NAME: Final = re.compile(r"(?i)HOST(NAME)?|ADDR(ESS)?")  # With a loopback address, it says where to listen.
_CREDENTIAL_NAME: Final = re.compile(
    r"(?i)(PASSWORD|PASSWD|PASSPHRASE|SECRET|TOKEN|APIKEY|_PWD|(^|_)(PASS|KEY|API_KEYS|KEY_ID|KEY_BASE|CREDENTIALS?))$"
)
_BUCKET_NAME: Final = re.compile(r"(?i)BUCKET(_NAME)?$")
_GROUP_NAME: Final = re.compile(r"(?i)(^|_)GROUP(_ID|_NAME)?$")
_OWN_SCHEMES: Final = ("http", "https", "ws", "wss", "s3")  # With any other, an own host leads to some TCP route of the cluster.
_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")
_NO_SERVER: Final = ("", "*", "0.0.0.0", "::")
_SWITCH: Final = re.compile(r"(?i)|[01]|true|false|yes|no|on|off")


def own_names(specs: Iterable[WorkloadSpec]) -> set[str]:
    """Return the hosts and the buckets of an application's workloads. The host of a bucket has its port, if its URL has one."""
    names = set()
    for spec in specs:
        names |= {spec.bucket, spec.bucket_url.partition("://")[2], *(split_route(route).host for route in spec.claimed)}
    return names - {""}


def is_credential(name: str, value: str) -> bool:
    """Return whether a variable has a literal password or key, by its name, or in a URL or a connection string."""
    passwords = [login.partition(":")[2] for _, login, _ in _URL.findall(value)]
    passwords += _PASSWORD_SETTING.findall(value)
    if _CREDENTIAL_NAME.search(name) and not _SWITCH.fullmatch(value):
        passwords.append(value)
    return any(password and not REFERENCE.search(password) for password in passwords)


def foreign_url(text: str, own: Collection[str]) -> str:
    """Return the first URL in a text whose host or bucket is not among `own`, without its login and path, or ""."""
    for scheme, _, server in _URL.findall(text):
        if host := _foreign_host(server, own if scheme.lower() in _OWN_SCHEMES else ()):
            return f"{scheme}://{host}"
    return ""


def access_in(name: str, value: str, own: Collection[str]) -> str:
    """Return what a variable gives access to besides the hosts and buckets `own`, in words without a credential, or ""."""
    if url := foreign_url(value, own):
        return f"the address {url}"
    if is_credential(name, value):
        return f"the credential {name}"
    if _SWITCH.fullmatch(value) or _LISTENER_NAME.search(name):
        return ""
    if resource := _AWS_RESOURCE.search(value):
        return f"the address {resource[0]}"
    if _BARE_ADDRESS_NAME.fullmatch(name):
        own = (*own, *_LOOPBACK)
    servers = ["".join(groups) for groups in _SERVER.findall(value)]
    if _ADDRESS_NAME.search(name) and not re.search("[/@]", value):  # which would make it a URL, a path or a mail address
        servers.append(value)
    if host := next(filter(None, (_foreign_host(server, own) for server in servers)), ""):
        return f"the address {host}"
    is_own = value in own or "$" in value
    if _BUCKET_NAME.search(name) and not is_own:
        return f"the bucket {value}"
    return f"the group {value}" if _GROUP_NAME.search(name) and not is_own else ""


def _foreign_host(servers: str, own: Collection[str]) -> str:
    """Return the first host in a list of servers that is not among `own`. One with a variable is known only in the task."""
    for server in map(str.strip, servers.lower().split(",")):
        host = server if server == "::" else re.sub(r":[\w${}]*$", "", server).strip("[]")
        is_own = server in own or host.lstrip("*.") in own or host in own or f"*.{host.partition('.')[2]}" in own
        is_variable = "$" in host or (host in _LOOPBACK and "$" in server)
        if not (is_own or is_variable or host in _NO_SERVER):
            return host
    return ""
