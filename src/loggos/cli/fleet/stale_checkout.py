"""Keeps `loggos fleet apply` from undoing a colleague's deployment.

Each *release*, which is one deployment of an application, records its git commit. A checkout whose history lacks the commit of
the running release would deploy older code. The checkout is the one that holds the *fleet file*, which describes the application.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.fleet.destroy import should_ask
from loggos.cli.fleet.output import OUTAGE_S
from loggos.cli.fleet.releasing import application_details
from loggos.cli.options import confirm
from loggos.client.admin_api import AdminError
from loggos.protocols.api.error_codes import ErrorCode

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient
    from loggos.fleet.api.views import ReleaseView
    from loggos.fleet.fleet_file.reader import FleetFile

_WITHOUT_RELEASES: Final = (ErrorCode.NOT_FOUND, ErrorCode.FORBIDDEN, ErrorCode.UNKNOWN_ENDPOINT)


def running_release(api: FleetClient, application: str) -> ReleaseView | None:
    """Return the release that is being rolled out over a good one, or else the good one. None if no release has succeeded."""
    try:
        details = application_details(api, application, retry_s=OUTAGE_S)
    except AdminError as error:
        if error.code not in _WITHOUT_RELEASES:
            raise
        return None
    good = next((each for each in details.releases if each.number == details.application.good), None)
    latest = details.application.latest
    is_under_way = not latest.has_ended and not latest.failure
    return latest if good and is_under_way else good


def check_history(file: FleetFile, running: ReleaseView, *, is_allowed: bool, may_ask: bool) -> None:
    """Raise CommandError unless the checkout has the commit of the `running` release in its history.

    If that `is_allowed`, only warn. With `may_ask`, a user at a terminal decides.
    """
    from loggos.fleet.fleet_file.commit import Ancestry, ancestry_of

    # A preview, which is a temporary deployment of one branch, is exempt, because rebasing the branch replaces its commits.
    if (file.environment and file.environment.branch) or running.commit is None:
        return
    commit = running.commit
    ancestry = ancestry_of(file, commit.digest)
    if ancestry is Ancestry.PRESENT:
        return
    cause = {
        Ancestry.ABSENT: "is not in the history of this checkout. Applying it undoes that work: pull or merge first",
        Ancestry.SHALLOW: "is not in the history of this shallow clone, so applying it may undo that work: run "
        "`git fetch --unshallow` first, or set `fetch-depth: 0` in GitHub Actions or `GIT_DEPTH: 0` in GitLab",
        Ancestry.UNREADABLE: "cannot be looked up, because git reads no repository here. Applying this folder may undo that "
        "work: apply from a checkout in which `git log` works",
    }[ancestry]
    message = f'{file.application} runs the commit {commit.short} by {commit.author}, "{commit.subject}", which {cause}'
    if is_allowed:
        warn(message)
    elif may_ask and should_ask(yes=False):
        warn(f"{message}, unless that is what you want")
        confirm()
    else:
        raise CommandError(Situation.REJECTED, f"nothing was changed: {message}. To apply it anyway, add --allow-stale")
