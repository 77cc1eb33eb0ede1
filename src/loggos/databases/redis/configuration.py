"""The configuration files of Redis and of Sentinel. Both are written afresh for each start."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable, Iterator
from typing import Final

from loggos.databases.redis.election import DOWN_AFTER_S, LEASE_S, Term
from loggos.databases.redis.instance import Instance, Member, own_port, secret_path, volume_path
from loggos.fleet.managed.redis import names
from loggos.fleet.specs.workloads import Pairs

GROUP: Final = "main"  # what Sentinel calls the primary and its replicas
FENCED: Final = 99  # as min-replicas-to-write, it rejects every write
OVERHEAD_MIB: Final = 64  # for the launcher and Sentinel
# The shares of a replica's memory for data that replication may use.
_BACKLOG_DIVISOR: Final = 16
_REPLICA_BUFFER_DIVISOR: Final = 2
_SENTINEL_ID_CHARS: Final = 40
# Before Redis 7, all of CLIENT is in @admin. RQ finds its workers by CLIENT LIST.
_RIGHTS: Final = "~* &* +@all -@admin -migrate +client|setname +client|getname +client|id +client|list"


def data_settings(memory_mib: int, own: Pairs) -> dict[str, str]:
    """Return the settings of memory and persistence, in which a fleet file's `own` take precedence."""
    data_mib = (memory_mib - OVERHEAD_MIB) // 2  # a fork for a rewrite or a replica may come to copy every page
    return {
        "appendonly": "yes",
        "appendfsync": "everysec",
        "save": '""',
        "maxmemory": f"{data_mib}mb",
        "maxmemory-policy": "noeviction",
        "repl-backlog-size": f"{data_mib // _BACKLOG_DIVISOR}mb",
        "client-output-buffer-limit": f"replica {data_mib // _REPLICA_BUFFER_DIVISOR}mb 0 0",
        **dict(own),
    }


def user_rules(logins: dict[str, str]) -> dict[str, str]:
    """Return the ACL rules of the application's users. `default` serves clients that can send only a password."""
    passwords_by_user = {user: [password] for user, password in logins.items()} | {"default": list(logins.values())}
    rules = {}
    for user, passwords in passwords_by_user.items():
        accepted = " ".join(f">{password}" for password in passwords)
        rules[user] = f"on resetpass {accepted} {_RIGHTS}"
    return rules


def _listening(instance: Instance, port: int) -> Iterator[str]:
    """Yield the lines that make Redis or Sentinel listen on a port, with TLS only if the cluster is secured."""
    yield f"bind {os.environ['LOGGOS_HOST']}"
    if instance.is_secured:
        yield from ("port 0", f"tls-port {port}", "tls-replication yes", "tls-auth-clients no")
        yield from (f'tls-{kind}-file "{secret_path(names.CERTIFICATE_FILE)}"' for kind in ("cert", "key"))
        yield f'tls-ca-cert-file "{secret_path(names.AUTHORITY_FILE)}"'
    else:
        yield f"port {port}"


def server_lines(instance: Instance, primary: Term | None) -> Iterator[str]:
    """Yield the configuration of a Redis that takes no writes and cannot be promoted, until its launcher allows that."""
    yield from _listening(instance, own_port())
    yield f'dir "{volume_path()}"'
    yield f"user {names.ADMIN} on >{instance.admin_password} ~* &* +@all"
    yield from (f"user {user} {rules.replace('&*', 'resetchannels &*')}" for user, rules in user_rules(instance.logins).items())
    yield f"masteruser {names.ADMIN}"
    yield f"masterauth {instance.admin_password}"
    yield f"replica-announce-ip {instance.own.host}"
    yield "replica-priority 0"  # Sentinel never promotes such a replica
    yield f"min-replicas-to-write {FENCED}"
    yield f"min-replicas-max-lag {LEASE_S}"
    yield "repl-ping-replica-period 1"
    yield "repl-diskless-sync yes"
    yield "repl-diskless-sync-delay 0"
    yield "aof-load-truncated yes"
    yield from (f"{name} {value}" for name, value in data_settings(instance.memory_mib, instance.settings).items())
    if primary is not None:
        yield f"replicaof {primary.host} {primary.port}"


def _sentinel_id(replica: int) -> str:
    """Return an id that the successor of a replica's machine inherits, since Sentinel counts every id that it has ever seen."""
    return hashlib.sha256(str(replica).encode()).hexdigest()[:_SENTINEL_ID_CHARS]


def sentinel_lines(instance: Instance, term: Term, replicas: Iterable[Member]) -> Iterator[str]:
    """Yield the configuration of a Sentinel that knows the present addresses, and no others."""
    yield from _listening(instance, own_port(names.SENTINEL_PORT))
    yield f"requirepass {instance.admin_password}"
    yield from ("sentinel resolve-hostnames yes", "sentinel announce-hostnames yes", f"sentinel announce-ip {instance.own.host}")
    yield from (f"sentinel myid {_sentinel_id(instance.own.replica)}", f"sentinel current-epoch {term.epoch}")
    options: list[tuple[str, object]] = [
        ("monitor", f"{term.host} {term.port} {instance.majority}"),
        ("config-epoch", term.epoch),
        ("auth-user", names.ADMIN),
        ("auth-pass", instance.admin_password),
        ("down-after-milliseconds", DOWN_AFTER_S * 1_000),
        ("failover-timeout", DOWN_AFTER_S * 1_000),
    ]
    for member in replicas:
        if member.port and member.address != term.address:
            options.append(("known-replica", f"{member.host} {member.port}"))
    for member in instance.others:
        if member.port:
            options.append(("known-sentinel", f"{member.host} {member.sentinel_port} {_sentinel_id(member.replica)}"))
    yield from (f"sentinel {name} {GROUP} {value}" for name, value in options)
