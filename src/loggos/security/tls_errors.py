"""The error messages with which Loggos's clients explain why a connection to a secured cluster failed, and how to fix it."""

from __future__ import annotations

import ssl
from typing import Final

TLS_ALERT: Final = b"\x15\x03"  # how a port that requires TLS begins its answer to a plain request
NEEDS_PROFILE: Final = "it requires TLS and a user: name a profile with --profile, profile= or LOGGOS_PROFILE"


def describe_tls_failure(error: OSError) -> str:
    """Return why a TLS handshake with a node failed, and what to do."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted ({error.verify_message}): use a current profile of this cluster"
    return "it does not speak TLS: check the port, and that the cluster is secured, or use no profile"
