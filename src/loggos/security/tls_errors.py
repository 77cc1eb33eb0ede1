"""The error messages with which Loggos's clients explain why a connection to a secured cluster failed, and how to fix it."""

from __future__ import annotations

import ssl
from typing import Final

TLS_ALERT: Final = b"\x15\x03"  # how a port that requires TLS begins its answer to a plain request
NEEDS_PROFILE: Final = "it requires TLS and a user: name a profile with --profile, profile= or LOGGOS_PROFILE"
_NOT_YET_VALID, _EXPIRED = 9, 10  # OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED


def describe_tls_failure(error: OSError) -> str:
    """Return why a TLS handshake with a node failed, and what to do."""
    if isinstance(error, ssl.SSLCertVerificationError):
        is_date = error.verify_code in (_NOT_YET_VALID, _EXPIRED)
        fix = "check the clocks of this machine and of the node" if is_date else "use a current profile of this cluster"
        return f"its certificate is not accepted ({error.verify_message}): {fix}"
    return "it does not speak TLS: check the port, and that the cluster is secured, or use no profile"
