"""Loads the measurements for `loggos plan` from a file or a Prometheus server, and warns about their quality.

The measurements are interpreted in `planner/`.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import unquote

from loggos.base.errors import InputError
from loggos.cli.exit_codes import warn

if TYPE_CHECKING:
    from loggos.planner.observe.findings import Finding, Observation
    from loggos.planner.types import Series

DAY_S: Final = 86_400.0
DAYS, STEP_S = 365.0, 3_600.0  # the default range and resolution of a query
TOKEN_VARIABLE: Final = "LOGGOS_PROMETHEUS_TOKEN"
PASSWORD_VARIABLE: Final = "LOGGOS_PROMETHEUS_PASSWORD"


class DataSource(NamedTuple):
    """Where measurements come from: a file, or a Prometheus URL with its query options. An option that was not given is None."""

    data: str
    query: str | None = None
    days: float | None = None
    step_s: float | None = None
    token: str | None = None
    user: str | None = None
    csv: Sequence[str] = ()

    @property
    def server_options(self) -> str:
        """The names of the given options that apply only to a Prometheus server, such as "--query, --days"."""
        options = {"query": self.query, "days": self.days, "step-s": self.step_s, "token": self.token, "user": self.user}
        return ", ".join(f"--{name}" for name, value in options.items() if value is not None)


def load_observation(source: DataSource, quiet: bool = False) -> Observation:
    """Load time series from a file or a Prometheus server, and print warnings about their quality on standard error."""
    from loggos.planner.observe.format_detection import parse_csv_options, read_file

    if source.data.lower().startswith(("http://", "https://")):
        found = query_server(source)
    else:
        reject_server_options(source)
        found = read_file(source.data, parse_csv_options(source.csv))
    report_findings(found.findings, quiet)
    return found


def reject_server_options(source: DataSource) -> None:
    """Raise InputError if a file comes with options that apply only to a Prometheus server, rather than ignore them."""
    if source.server_options:
        ahead = "" if source.days is None else "; set the forecast's horizon with --months, or horizon_months in an intent"
        raise InputError(
            f"{source.server_options}: only for a Prometheus server (http://HOST:PORT), and {source.data} is a file,"
            f" which is read whole: leave that out{ahead}"
        )


def query_server(source: DataSource) -> Observation:
    """Run a range query on a Prometheus server. The range ends at the current time, rounded down to the query's step."""
    from loggos.planner.observe.prometheus_client import PrometheusClient
    from loggos.planner.observe.promql_windows import check_window_coverage

    if not source.query:
        raise InputError(f"{source.data} is a server: give a query, such as --query 'sum(rate(http_requests_total[1h]))'")
    days, step_s = DAYS if source.days is None else source.days, STEP_S if source.step_s is None else source.step_s
    if not (step_s > 0 and days > 0):
        raise InputError(f"--days {days:g} and --step-s {step_s:g}: both must be above 0")
    token = os.environ.get(TOKEN_VARIABLE, "") if source.token is None else source.token
    end_s = time.time() // step_s * step_s
    address, user, password = split_credentials(source.data, source.user)
    server = PrometheusClient(address, token="" if user else token, user=user, password=password)
    report_findings(check_window_coverage(source.query, step_s), quiet=False)
    return server.query_range(source.query, end_s - days * DAY_S, end_s, step_s)


def split_credentials(address: str, user_option: str | None) -> tuple[str, str, str]:
    """Return the address without credentials, the user name and the password.

    The credentials come from --user, or else from the address. A missing password is read from the environment.
    """
    scheme, _, rest = address.partition("://")
    host, slash, path = rest.partition("/")
    inside, at, host = host.rpartition("@")
    user, _, password = (unquote(inside) if at and user_option is None else user_option or "").partition(":")
    return f"{scheme}://{host}{slash}{path}", user, password or os.environ.get(PASSWORD_VARIABLE, "")


def report_findings(findings: Sequence[Finding], quiet: bool) -> None:
    """Print notes and warnings about measured data on standard error. `quiet` leaves out the notes."""
    from loggos.planner.observe.findings import Severity

    for finding in findings:
        if not quiet or finding.severity is not Severity.NOTE:
            warn(str(finding))


def request_rate(
    found: Observation, name: str | None, every: str | None = None, quiet: bool = False, others: bool = False
) -> Series:
    """Return the measured series `name` as requests per second, resampled if `every` (such as "1h:max") is given.

    With `others`, a series that is not a request rate is accepted too. Each conversion is explained on standard error.
    """
    from loggos.planner.observe.request_rate import request_rate as rate_of
    from loggos.planner.observe.request_rate import resample_by_option

    rate, findings = rate_of(found, name, others)
    report_findings(findings, quiet)
    if every is not None:
        rate, findings = resample_by_option(rate, every)
        report_findings(findings, quiet)
    return rate
