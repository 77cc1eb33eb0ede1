"""The advice that ends every denial: the command that grants the missing right."""

from __future__ import annotations

import re
import shlex
from typing import Final

from loggos.security.log_topics import LOG_TOPIC_PREFIX
from loggos.security.task_logins import WORKLOAD_SUFFIX

_KAFKA_SERVICES: Final = {"TOPIC": "topics", "GROUP": "groups", "TRANSACTIONAL_ID": "transactions", "CLUSTER": "cluster"}
_TOPIC_ADVICE: Final = re.compile(r"ask an administrator for `loggos grant USER topics TOPIC(?: --op (\w+))?`")


def _opening(user: str) -> str:
    """Return the advice up to the grant's subject. No grant can name the user of a task, so a task needs a role."""
    if user.endswith(WORKLOAD_SUFFIX):
        return f"name a role in the `roles` of {user.removesuffix(WORKLOAD_SUFFIX)}, and {_opening('role:ROLE')}"
    return f"ask an administrator for `loggos grant {shlex.quote(user or 'USER')} "


def ask_for_grant(user: str, service: str, prefix: str = "", operation: str = "") -> str:
    """Return the advice for these arguments of `loggos grant`. `user` may be "" if it is not known."""
    if service == "topics" and prefix.startswith(LOG_TOPIC_PREFIX):  # which no grant on topics covers
        if operation.lower() not in ("", "read", "describe", "describe_configs"):
            return "only the nodes change a topic of logs"
        service, prefix, operation = "application", prefix.removeprefix(LOG_TOPIC_PREFIX), "logs"
    words = [service, *([prefix] if prefix else []), *(["--op", operation.lower()] if operation else [])]
    return f"{_opening(user)}{shlex.join(words)}`"


def kafka_advice(error_name: str, operation: str = "", *, user: str = "", topic: str = "", group: str = "") -> str:
    """Return a colon and the advice if the Kafka error with this name is a denial, and otherwise ""."""
    service = _KAFKA_SERVICES.get(error_name.removesuffix("_AUTHORIZATION_FAILED"))
    if service is None:
        return ""
    prefix = {"topics": topic or "TOPIC", "groups": group or "GROUP", "transactions": "ID"}.get(service, "")
    return f": {ask_for_grant(user, service, prefix, operation)}"


def with_names(message: str, user: str, topic: str, group: str) -> str:
    """Replace the placeholders in a message's advice by the names that a client knows. A broker does not reveal them."""
    message = _TOPIC_ADVICE.sub(lambda advice: ask_for_grant(user, "topics", topic or "TOPIC", advice[1] or ""), message)
    message = message.replace(_opening(""), _opening(user))
    names = {"USER": user, "TOPIC": topic, "GROUP": group}
    start, command, arguments = message.partition("`loggos grant ")
    return start + command + re.sub(r"\b(USER|TOPIC|GROUP)\b", lambda word: shlex.quote(names[word[0]] or word[0]), arguments)
