"""Publishes the TXT records of ACME's DNS-01 challenges (RFC 8555, section 8.4), beside any that others have made."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Final

import dns.exception
import dns.flags
import dns.message
import dns.query
import dns.resolver

from loggos.operations.dns.providers import open_zone
from loggos.operations.dns.rfc2136 import records_in
from loggos.operations.dns_plan import SETTLE_S, DnsPlan

QUERY_TIMEOUT_S: Final = 3.0
LACKING_S: Final = 180.0  # after which the CA is asked anyway, since the leader may see an internal view of the zone
UNCHECKED_S: Final = 60.0  # for the name servers to have a record, if none of them can be asked


def record_name(host: str) -> str:
    """Return the name of the TXT record that validates a host or a wildcard."""
    return f"_acme-challenge.{host.removeprefix('*.')}"


class DnsChallenges:
    """The challenges that one leader publishes. Waits are divided by `speed`."""

    def __init__(self, speed: float) -> None:
        self._speed = speed
        self._published_s: dict[str, float] = {}  # by value

    def waits_for(self, plan: DnsPlan, host: str, value: str) -> str:
        """Publish a challenge, and return why the CA might not see it yet, or "". Raises ZoneError."""
        name = record_name(host)
        if value not in self._published_s:
            with closing(open_zone(plan.settings, plan.credentials)) as zone:
                found = zone.read(name, "TXT")
                if value not in found.values:
                    zone.change(name, "TXT", found, found.values | {value})
            self._published_s[value] = time.monotonic()
        has_record = dict(_ask_name_servers(plan.settings.zone, name, value))
        lacking = sorted(server for server, is_served in has_record.items() if not is_served)
        age_s = (time.monotonic() - self._published_s[value]) * self._speed
        if lacking and age_s < LACKING_S:
            return f"the name server {lacking[0]} does not serve the TXT record of {name} yet"
        was_checked = bool(has_record)  # by at least one name server
        settle_s = SETTLE_S if was_checked else UNCHECKED_S
        if age_s < settle_s:
            return f"the TXT record of {name} needs a moment to reach all name servers"
        return ""

    def withdraw(self, plan: DnsPlan, host: str, value: str) -> None:
        """Remove a challenge's record. Raises ZoneError."""
        name = record_name(host)
        self._published_s.pop(value, None)
        with closing(open_zone(plan.settings, plan.credentials)) as zone:
            found = zone.read(name, "TXT")
            if value in found.values:
                zone.change(name, "TXT", found, found.values - {value})


def _ask_name_servers(zone: str, name: str, value: str) -> Iterator[tuple[str, bool]]:
    """Yield each of the zone's name servers that responds, with whether it has the record.

    They are asked directly, because a caching resolver would remember that the record was absent.
    """
    try:
        resolver = dns.resolver.Resolver()
        servers = [each.to_text() for each in resolver.resolve(f"{zone}.", "NS", lifetime=QUERY_TIMEOUT_S)]
    except dns.exception.DNSException:
        return
    query = dns.message.make_query(name, "TXT", flags=0)
    for server in servers:
        with suppress(dns.exception.DNSException, OSError, EOFError):
            address = resolver.resolve(server, "A", lifetime=QUERY_TIMEOUT_S)[0].to_text()
            response, _ = dns.query.udp_with_fallback(query, address, QUERY_TIMEOUT_S)
            if response.flags & dns.flags.AA:
                yield server.removesuffix("."), value in records_in(response, name, "TXT").values
