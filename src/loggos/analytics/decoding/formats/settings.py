"""Which schema registry a reader contacts, and which credentials it sends there.

A topic's stored URL may have been chosen by another user. The reader's credentials therefore go only to the reader's own URL.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from loggos.analytics.decoding.formats.errors import FormatError

URL_VARIABLE: Final = "LOGGOS_SCHEMA_REGISTRY"
_CA: Final = "ssl.ca.location"
_OPTIONS: Final = {
    "LOGGOS_SCHEMA_REGISTRY_AUTH": "basic.auth.user.info",
    "LOGGOS_SCHEMA_REGISTRY_CA": _CA,
    "LOGGOS_SCHEMA_REGISTRY_CERT": "ssl.certificate.location",
    "LOGGOS_SCHEMA_REGISTRY_KEY": "ssl.key.location",
}


@dataclass(frozen=True)
class RegistrySettings:
    """The reader's own registry, and the `options` of confluent-kafka's `SchemaRegistryClient` for it.

    A server that reads for others, such as the console, clears `follow_stored`, and so contacts no other URL.
    """

    url: str | None = field(default=None, repr=False)  # It may contain a password.
    options: Mapping[str, Any] = field(default_factory=dict, repr=False)
    follow_stored: bool = True

    @classmethod
    def from_environment(cls, environment: Mapping[str, str] = os.environ, *, follow_stored: bool = True) -> RegistrySettings:
        """Return the settings in LOGGOS_SCHEMA_REGISTRY and the variables whose names begin with it."""
        options = {option: environment[name] for name, option in _OPTIONS.items() if environment.get(name)}
        return cls(environment.get(URL_VARIABLE) or None, options, follow_stored)

    @classmethod
    def for_option(cls, url: str | None) -> RegistrySettings:
        """Return the settings for `--registry`. Its URL gets the environment's credentials, unless those name another one."""
        return cls.from_environment({URL_VARIABLE: url or "", **os.environ})

    def client_config(self, stored_url: str | None) -> dict[str, Any]:
        """Return the client's configuration for a topic. Raises `FormatError` if its registry must not be contacted."""
        if not stored_url or set(public_urls(stored_url)) & set(public_urls(self.url or "")):
            return {**self.options, "url": self.url}
        if not self.follow_stored:
            shown = ",".join(public_urls(stored_url))
            raise FormatError(
                f"the console does not contact the topic's schema registry {shown}, because it is not the console's own: "
                f"if you trust it, start the console with {URL_VARIABLE}={shown}"
            )
        return {"url": stored_url, **({_CA: self.options[_CA]} if _CA in self.options else {})}


def public_urls(urls: str) -> list[str]:
    """Return comma-separated URLs without their credentials and trailing slashes."""
    found = []
    for url in filter(None, map(str.strip, urls.split(","))):
        credentials, _, address = url.rpartition("@")
        scheme, separator, _ = credentials.partition("://")
        found.append((scheme + separator if separator else "") + address.rstrip("/"))
    return found
