"""Builds the librdkafka settings with which a Kafka client uses TLS and authenticates to a secured cluster."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from loggos.base.addresses import split_address
from loggos.base.task_identity import rejection_in_task
from loggos.security.node_location import LOCAL_CLIENT_ID

if TYPE_CHECKING:
    from loggos.security.profile import Profile

_WRONG_SECRET: Final = "the user name or the secret is wrong"  # how a Loggos broker's rejection begins
_FOREIGN_CERTIFICATE: Final = "certificate verify failed"  # OpenSSL's words
_ROUTE_TIMEOUT_S: Final = 2.0  # enough for one lost SYN packet


def librdkafka_settings(profile: Profile | None) -> dict[str, str]:
    """Return the settings with which librdkafka uses TLS and signs in as the profile's user, or none without a profile."""
    if profile is None:
        return {}
    from loggos.security.profile import InnerProfile  # It imports `ssl`, which a command without a profile may not need.

    local = {"client.id": LOCAL_CLIENT_ID} if isinstance(profile, InnerProfile) else {}
    return {"ssl.ca.pem": profile.ca, **local, **_sasl_settings(profile.user, profile.secret)}


def missing_route(profile: Profile | None, servers: str) -> str:
    """Return why librdkafka cannot reach the brokers "host:port,…" although a profile with `ssh` may, or else "".

    librdkafka has no setting for a proxy, and would only report a timeout much later.
    """
    if profile is None or not profile.ssh:
        return ""
    for server in servers.split(","):
        try:
            address = split_address(server.strip().rpartition("://")[2])
        except ValueError:  # librdkafka accepts more forms
            return ""
        with suppress(OSError), socket.create_connection(address, _ROUTE_TIMEOUT_S):
            return ""
    advice = "connect to the nodes' network with a VPN, or run this on a node"
    return f"no broker at {servers} is reachable directly, and the client for records does not use the profile's ssh: {advice}"


def settings_like_kazoo(ca_file: str | None, digests: Sequence[str]) -> dict[str, str]:
    """Return the librdkafka settings for a client that gave kazoo its own TLS options, and "user:secret" `digests` to sign in."""
    settings = {"security.protocol": "SSL"} | ({"ssl.ca.location": str(ca_file)} if ca_file else {})
    for digest in digests[:1]:
        user, _, secret = digest.partition(":")
        settings |= _sasl_settings(user, secret)
    return settings


def _sasl_settings(user: str, secret: str) -> dict[str, str]:
    return {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN", "sasl.username": user, "sasl.password": secret}


class SignInErrors:
    """An `error_cb` for librdkafka, which retries a failed sign-in for ever and reports only timeouts to its callers.

    `rejection` says why a broker has rejected the secret, and `distrust` why its certificate was not accepted. Each is "" until
    that happens.
    """

    def __init__(self) -> None:
        self.rejection = ""
        self.distrust = ""

    def __call__(self, error: Any) -> None:
        if _WRONG_SECRET in error.str():
            reason = "the cluster rejects the user or its secret: check the profile, or ask for `loggos user rotate`"
            self.rejection = rejection_in_task() or reason
        elif _FOREIGN_CERTIFICATE in error.str():
            self.distrust = "the broker's certificate is not accepted: use a current profile of its cluster, and its own address"
