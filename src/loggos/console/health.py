"""The readiness probes of the Kafka broker and the file service: `/health/streams` and `/health/files`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from loggos.node.http_server import HttpResponse

TEXT: Final = "text/plain; charset=utf-8"


def service_health(status: Mapping[str, Any], has_leader: bool) -> HttpResponse:
    """Return HTTP 200 if a node can serve streams and files, and otherwise 503 with the reason.

    `status` is the node's `/status` document. If the child process that runs those services keeps crashing, the node is not
    ready, even in the moments in which that process listens.
    """
    if status.get("crash_looping"):
        process = status["processes"]["data"]
        # The cause is the text of any exception, which may quote a path or a record, and the probe needs no user.
        cause = "see node.log" if status.get("security") == "enforced" else process["why"]
        reason = f"the data process is in a crash loop ({process['starts']} starts): {cause}"
    elif not has_leader:
        reason = "the node has no leader"
    elif not status.get("data_process_serves"):
        reason = "the data process is starting, or does not respond"
    else:
        return HttpResponse(TEXT, b"serving\n")
    return HttpResponse(TEXT, f"not serving: {reason}\n".encode(), 503)
