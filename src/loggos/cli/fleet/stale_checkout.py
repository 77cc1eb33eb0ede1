"""Keeps `loggos fleet apply` from undoing a colleague's deployment unnoticed.

Each *release*, which is one deployment of an application, records its git commit. A checkout whose history lacks the commit of
the running release would deploy older code. The checkout is the one that holds the *fleet file*, which describes the application.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from loggos.cli.exit_codes import warn
from loggos.cli.fleet.destroy import should_ask
from loggos.cli.fleet.releasing import application_details
from loggos.cli.options import confirm
from loggos.client.admin_api import AdminError

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient
    from loggos.fleet.api.views import ReleaseView
    from loggos.fleet.fleet_file.reader import FleetFile


def running_release(api: FleetClient, application: str) -> ReleaseView | None:
    """Return an application's last successful release, or None if it has none, or if it cannot be read."""
    with suppress(AdminError):
        details = application_details(api, application)
        return next((each for each in details.releases if each.number == details.application.good), None)
    return None


def check_history(file: FleetFile, running: ReleaseView, *, may_ask: bool) -> None:
    """Warn if the checkout lacks the commit of the `running` release. With `may_ask`, also ask on a terminal whether to continue.

    Raises CommandError if the answer is no.
    """
    from loggos.fleet.fleet_file.commit import lacks_commit

    # A preview, which is a temporary deployment of one branch, is exempt, because rebasing the branch replaces its commits.
    if file.environment and file.environment.branch:
        return
    if running.commit is None or not lacks_commit(file, running.commit.digest):
        return
    commit = running.commit
    warn(
        f'{file.application} runs the commit {commit.short} by {commit.author}, "{commit.subject}", which is not in the '
        "history of this checkout. Applying it undoes that work: pull or merge first, unless that is what you want"
    )
    if may_ask and should_ask(yes=False):
        confirm()
