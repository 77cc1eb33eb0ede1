"""The text of a message. Names and log lines in it come from users and their programs, so they must not become markup."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

import msgspec

from loggos.operations.alerts.dispatcher import Alert, State
from loggos.operations.problems.grouping import flattened
from loggos.operations.problems.model import Severity
from loggos.operations.problems.symptoms import manual_link

BODY_CHARS_MAX: Final = 16_000
_FIELD_CHARS_MAX: Final = 1000
_CONSEQUENCES_MAX: Final = 10
_ZERO_WIDTH_SPACE: Final = "\u200b"


def one_line(text: str) -> str:
    """Return `text`, shortened, with line breaks and other control characters escaped."""
    line = "".join(letter if letter.isprintable() else repr(letter)[1:-1] for letter in text[:_FIELD_CHARS_MAX])
    return line + "..." if len(text) > _FIELD_CHARS_MAX else line


def break_mentions(text: str) -> str:
    """Put an invisible character into mentions, tags and labelled links. Chat services have no common escape for them."""
    return re.sub(r"[@<](?=\S)|\](?=\()", rf"\g<0>{_ZERO_WIDTH_SPACE}", text)


def escape_markdown(text: str) -> str:
    """Escape inline Markdown and mentions. Block markup cannot occur, because every line starts with our own words."""
    return re.sub(r"[\\`*_~|\[\]]", r"\\\g<0>", break_mentions(text))


def _label(alert: Alert) -> str:
    if alert.state is State.RESOLVED:
        return "RESOLVED"
    return ("STILL " if alert.state is State.REMINDER else "") + alert.problem.severity.upper()


def _headline(alert: Alert) -> str:
    return f"{_label(alert)} {one_line(alert.problem.key)} - {one_line(alert.problem.what)}"


def _paragraph(alert: Alert) -> str:
    problem = alert.problem
    lines = [_headline(alert)]
    if problem.cause:
        lines.append(f"Cause: {one_line(problem.cause)}")
    if alert.state is not State.RESOLVED:
        consequences = list(flattened(problem.consequences))
        lines += [f"Consequence: {one_line(each.key)} - {one_line(each.what)}" for each in consequences[:_CONSEQUENCES_MAX]]
        if len(consequences) > _CONSEQUENCES_MAX:
            lines.append(f"More consequences: {len(consequences) - _CONSEQUENCES_MAX}")
        lines.append(f"Remedy: {one_line(problem.remedy)}")
        lines.append(f"Manual: {manual_link(problem.kind)}")
    return "\n".join(lines)


class Message(msgspec.Struct, frozen=True):
    """What a node sends to a receiver. A message without alerts is a test."""

    cluster: str
    node: int
    host: str
    alerts: tuple[Alert, ...] = ()
    cluster_id: int = 0  # many clusters have the default name

    def worst_first(self) -> list[Alert]:
        """Return the alerts in the order in which they are shown."""
        return sorted(self.alerts, key=lambda each: (list(State).index(each.state), each.problem.severity is Severity.WARNING))

    def level(self) -> str:
        """Return Apprise's notification type, which selects a colour or an icon."""
        severities = [each.problem.severity for each in self.alerts if each.state is not State.RESOLVED]
        if severities:
            return "failure" if Severity.CRITICAL in severities else "warning"
        return "success" if self.alerts else "info"

    def title(self) -> str:
        """Return the subject. Apprise puts it unescaped into headers and markup, so it has only harmless characters."""
        summary = "test message"
        if self.alerts:
            first, *others = self.worst_first()
            summary = f"{_label(first)} {first.problem.kind} {first.problem.subject[:60]}"
            summary += f" and {len(others)} more" if others else ""
        return re.sub(r"[^A-Za-z0-9:.-]+", " ", f"Loggos {self.cluster[:40]}: {summary}").strip()

    def body(self, chars_max: int = BODY_CHARS_MAX, escape: Callable[[str], str] = str) -> str:
        """Return the text. To fit `chars_max`, details are left out first, and then all problems but the worst."""
        alerts = self.worst_first()
        paragraphs = [_paragraph(each) for each in alerts] or ["This is a test. The cluster's alerts will arrive here."]
        text = escape("\n\n".join([*paragraphs, f"Sent by node {self.node} on {one_line(self.host)}."]))
        if len(text) <= chars_max or len(alerts) <= 1:
            return text[:chars_max]
        ending = f"\n{len(alerts)} alerts in all. Run loggos status for details."
        room = max(chars_max - len(ending), 0)
        headlines = escape("\n".join(map(_headline, alerts)))
        if len(headlines) > room:
            headlines = headlines[:room].rsplit("\n", 1)[0]
        return headlines + ending
