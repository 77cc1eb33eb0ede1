"""The endpoints `certificate.*`, which api.py serves."""

from __future__ import annotations

from typing import Annotated, Final, TypedDict

import msgspec

from loggos.fleet.specs.bounds import WORKLOADS_MAX
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.operations.certificates.state import Readiness, Reason
from loggos.operations.certificates.views import Accepted, CertificateList
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight


class Selection(Arguments, frozen=True):
    """Selects the hosts of `routes` instead of all. With `proxy`, they are shown as they would be under that specification."""

    routes: Annotated[tuple[str, ...], msgspec.Meta(max_length=WORKLOADS_MAX)] = ()
    proxy: WorkloadSpec | None = None


class Host(Arguments, frozen=True):
    """A host name."""

    host: Annotated[str, msgspec.Meta(max_length=254)]


class Challenge(Host, frozen=True):
    """A host with the key authorization that the CA will ask for, or with the `serial` of its certificate."""

    challenge: Annotated[str, msgspec.Meta(max_length=1024)]
    serial: Annotated[str, msgspec.Meta(max_length=128)] = ""


class Replacement(Host, frozen=True):
    """A host or ALL_HOSTS. With a `reason`, the certificates are also revoked: after their replacement, or `at_once`."""

    reason: Reason | None = None
    at_once: bool = False


class Retried(TypedDict):
    """The host whose order is tried again, in lower case and without a final dot."""

    host: str


CERTIFICATE_LIST: Final = Endpoint("certificate.list", FleetRight.VIEW, Selection, CertificateList, level=6)
CERTIFICATE_RETRY: Final = Endpoint("certificate.retry", FleetRight.SUBMIT, Host, Retried, level=6)
CERTIFICATE_REPLACE: Final = Endpoint("certificate.replace", FleetRight.SUBMIT, Replacement, Accepted, level=7)
CERTIFICATE_REPLACE_ACCOUNT_KEY: Final = Endpoint(
    "certificate.replace_account_key", FleetRight.SUBMIT, Arguments, Accepted, level=7
)
# The monitor calls this to learn whether all proxies serve a challenge or a certificate.
CERTIFICATE_READINESS: Final = Endpoint("certificate.readiness", FleetRight.VIEW, Challenge, Readiness, level=6)
