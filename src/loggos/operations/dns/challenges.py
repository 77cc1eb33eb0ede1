"""Publishes and removes the TXT records of ACME's DNS-01 challenges (RFC 8555, section 8.4).

The cluster's leader uses this to prove to a certificate authority (CA) that it controls a host name. A `DnsPlan` has the zone's
settings and credentials. TXT records that other programs have made under the same name are kept.
"""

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
# After this time the CA is asked to validate even if a name server lacks the record, since the leader may be seeing an internal
# view of the zone.
LACKING_S: Final = 180.0
UNCHECKED_S: Final = 60.0  # If no name server can be queried, the record is assumed to have reached them all after this time.


def record_name(host: str) -> str:
    """Return the name of the TXT record that validates a host or a wildcard."""
    return f"_acme-challenge.{host.removeprefix('*.')}"


class DnsChallenges:
    """The challenges that one leader has published. All waits are divided by `speed`, which is 1 except in tests."""

    def __init__(self, speed: float) -> None:
        self._speed = speed
        self._published_s: dict[str, float] = {}  # When each record's value was published, on the monotonic clock.

    def waits_for(self, plan: DnsPlan, host: str, value: str) -> str:
        """Publish `value` as the host's challenge unless that is done, and return why the CA might not see it yet.

        The caller repeats this until the result is "", and then asks the CA to validate. Raises ZoneError.
        """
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
        # Even a record that was seen needs SETTLE_S, because a query by anycast reaches only the nearest of a provider's sites.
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
            # Only an authoritative answer counts.
            if response.flags & dns.flags.AA:
                yield server.removesuffix("."), value in records_in(response, name, "TXT").values
