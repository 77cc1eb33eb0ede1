"""Gives the proxies each application's pages: those of the release that serves."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from msgspec.structs import replace

from loggos.fleet.rules.releases import intended_release
from loggos.fleet.state.applications import prefix_of
from loggos.fleet.state.choices import Pages
from loggos.protocols.service_watch import ServiceListing, SitePages

if TYPE_CHECKING:
    from loggos.fleet.state.tables import FleetTables


def page_listings(tables: FleetTables) -> Iterator[ServiceListing]:
    """Yield an entry for each application that has pages or is in maintenance. A proxy that knows neither ignores it."""
    for application in tables.applications:
        release = intended_release(tables, replace(application, pending=0)) or intended_release(tables, application)
        digests = release.pages if release and release.pages else Pages()
        if application.maintenance or digests.error:
            maintenance = tables.pages[digests.maintenance].text if application.maintenance and digests.maintenance else ""
            error = tables.pages[digests.error].text if digests.error else ""
            pages = SitePages(application.maintenance is not None, maintenance, error)
            yield ServiceListing(prefix_of(application.name), application=application.name, pages=pages)
