"""Sends one message, in a process of its own.

Socket timeouts do not bound a name lookup, a server that responds byte by byte, or a plugin that sleeps at a rate limit, but a
process can be killed. It also returns the memory of Apprise's plugins. The URL travels through a pipe. The process writes the
reason of a failure to standard output, and to standard error a line for each alert that an on-call service accepts.
"""

from __future__ import annotations

import base64
import html
import io
import logging
import os
import re
import signal
import ssl
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Mapping
from typing import Any, Final
from urllib.parse import quote, unquote_to_bytes, urlsplit

import msgspec

from loggos.base.errors import ConfigError
from loggos.operations.alerts.dispatcher import Alert
from loggos.operations.alerts.incidents import SERVICES, send_events
from loggos.operations.alerts.message import BODY_CHARS_MAX, Message, break_mentions, escape_markdown
from loggos.operations.alerts.settings import HEARTBEAT
from loggos.operations.alerts.turns import TAKEOVER_S
from loggos.operations.alerts.urls import WEBHOOK, describe_http, load_plugin, plugin_name

TIMEOUT_S: Final = TAKEOVER_S - 5
_SOCKET_TIMEOUT_S: Final = 15
_VERBATIM_PLUGINS: Final = frozenset({"email", "custom_json", "custom_form", "custom_xml"})
# These services render Markdown in what Apprise sends them as text.
_MARKDOWN_PLUGINS: Final = frozenset({"discord", "fluxer", "guilded", "mattermost", "revolt", "zulip"})
_UNTRUSTED: Final = "the server's TLS certificate is not trusted"
# Errors of libraries and servers may quote the URL, so only what matches here is passed on.
_REASONS: Final = (
    (r"(?:HTTP Error |error=)(30\d)\b", r"the server redirects with HTTP status \1, so use the final URL"),
    (r"(?:HTTP Error |error=)([45]\d\d)\b", r"the server responded with HTTP status \1"),
    (r"\((53[045]), b['\"]", r"the mail server rejected the user or password with status \1"),
    (r"(?:\(|was refused: )([45]\d\d)(?:, b| )", r"the mail server responded with status \1"),
    (r"CERTIFICATE_VERIFY_FAILED", _UNTRUSTED),
    (r"(STARTTLS|AUTH) extension not supported", r"the mail server does not offer \1"),
    (r"\[SSL", "the TLS handshake failed"),
    (r"not known|name resolution|No address associated", "the host name cannot be resolved"),
    (r"Connection refused", "the connection was refused"),
    (r"is unreachable|No route to host", "the host is unreachable"),
    (r"timed out", "the server did not respond in time"),
    (r"Connection reset|closed connection|unexpectedly closed", "the server closed the connection"),
)


def deliver(
    service: str,
    url: str,
    message: Message,
    timeout_s: float = TIMEOUT_S,
    environment: Mapping[str, str] | None = None,
    on_accepted: Callable[[Alert], None] = lambda _: None,
) -> str:
    """Send the message. Return "" if it was accepted, and otherwise the reason, which holds no credentials.

    An on-call service may accept a part of a message. `on_accepted` is called with each alert that it has accepted.
    """

    def report(output: bytes | None) -> None:
        for index in re.findall(rb"(?m)^accepted (\d+)\n", output or b""):
            on_accepted(message.alerts[int(index)])

    request = msgspec.json.encode((service, url, message))
    command = [sys.executable, "-P", "-m", __name__]
    try:
        done = subprocess.run(command, input=request, capture_output=True, timeout=timeout_s, check=False, env=environment)
    except subprocess.TimeoutExpired as error:
        report(error.stderr)
        return f"the delivery did not finish within {timeout_s:g} s"
    except OSError as error:
        return f"the sending process cannot start: {error.strerror}"
    report(done.stderr)
    return f"the sending process exited with status {done.returncode}" if done.returncode else done.stdout.decode()


def _reason(text: str, default: str) -> str:
    for pattern, reason in _REASONS:
        if found := re.search(pattern, text):
            return found.expand(reason)
    return default


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_: Any, **__: Any) -> None:
        return None


def _request(url: str, body: bytes | None) -> None:
    """POST `body` to the URL, or GET it. Apprise's json:// would drop the query, which often holds the token."""
    describe_http(url)
    parts = urlsplit(url)
    credentials, _, address = parts.netloc.rpartition("@")
    headers = {"User-Agent": "Loggos"}
    if body is not None:
        headers["Content-Type"] = "application/json"
    if credentials:
        user, _, password = credentials.partition(":")
        headers["Authorization"] = "Basic " + base64.b64encode(unquote_to_bytes(f"{user}:{password}")).decode()
    target = quote(parts._replace(netloc=address, fragment="").geturl(), safe="%/:?=&@!$'()*+,;[]")
    opener = urllib.request.build_opener(_NoRedirects)
    opener.open(urllib.request.Request(target, body, headers), timeout=_SOCKET_TIMEOUT_S).close()


def _webhook_body(message: Message) -> bytes:
    alerts = [
        {"state": each.state, "key": each.problem.key, **msgspec.to_builtins(each.problem)} for each in message.worst_first()
    ]
    chat_text = html.escape(message.body(escape=escape_markdown), quote=False)
    return msgspec.json.encode(
        {
            "title": message.title(),
            "message": message.body(),
            "type": message.level(),
            "text": f"{message.title()}\n{chat_text}",  # what Slack-compatible webhooks show
            "cluster": message.cluster,
            "node": message.node,
            "alerts": alerts,
        }
    )


def notify(plugin: Any, message: Message, on_accepted: Callable[[Alert], None] = lambda _: None) -> bool:
    """Send the message through an Apprise plugin, and return whether all of it was accepted."""
    if plugin_name(type(plugin)) in SERVICES:
        return send_events(plugin, message, _notify_once, on_accepted)
    return _notify_once(plugin, message)


def _notify_once(plugin: Any, message: Message) -> bool:
    from apprise import NotifyFormat, OverflowMode

    name = plugin_name(type(plugin))
    chars_max = min(plugin.body_maxlen, BODY_CHARS_MAX)
    chars_max = max(chars_max - len(message.title()) - 2, chars_max // 2)  # many services count the title too
    if name in _VERBATIM_PLUGINS:
        body = message.body(chars_max)
    elif name in _MARKDOWN_PLUGINS and plugin.resolve_format(NotifyFormat.TEXT) == NotifyFormat.TEXT:
        body = message.body(chars_max, escape_markdown)
    else:
        body = message.body(chars_max, break_mentions)
    # Apprise escapes for HTML, Markdown and Slack only if the body is declared as text. The plugin is called directly, because
    # `Apprise.notify` reports a failure as success for a URL with optional=yes.
    options = {"body_format": NotifyFormat.TEXT, "overflow": OverflowMode.TRUNCATE}
    return bool(plugin.notify(body=body, title=message.title(), notify_type=message.level(), **options))


def _send(service: str, url: str, message: Message) -> str:
    plugin = None if service in (WEBHOOK, HEARTBEAT) else load_plugin(url)
    if plugin is None:
        _request(url, None if service == HEARTBEAT else _webhook_body(message))
        return ""
    reason = _send_with_plugin(plugin, message)
    machine = ssl.get_default_verify_paths()
    authorities = machine.cafile or machine.capath
    if reason == _UNTRUSTED and authorities:
        os.environ.setdefault("REQUESTS_CA_BUNDLE", authorities)  # Apprise's HTTP client knows only public CAs by itself
        return _send_with_plugin(plugin, message)
    return reason


def _write_accepted(index: int) -> None:
    sys.stderr.write(f"accepted {index}\n")
    sys.stderr.flush()  # the process may be killed at its deadline


def _send_with_plugin(plugin: Any, message: Message) -> str:
    log = io.StringIO()
    handler = logging.StreamHandler(log)
    handler.addFilter(lambda record: record.levelno >= logging.WARNING or str(record.msg).startswith("Socket Exception"))
    logger = logging.getLogger("apprise")
    logger.addHandler(handler)
    logger.setLevel(logging.DEBUG)
    if not notify(plugin, message, lambda alert: _write_accepted(message.alerts.index(alert))):
        return _reason(log.getvalue(), "the service did not accept the message")
    return "no player is connected that could show the message" if "no Emby sessions" in log.getvalue() else ""


def _main() -> None:
    signal.alarm(2 * TIMEOUT_S)  # in case the parent is killed
    try:
        reason = _send(*msgspec.json.decode(sys.stdin.buffer.read(), type=tuple[str, str, Message]))
    except ConfigError as error:
        reason = str(error)
    except Exception as error:  # a plugin may raise anything
        reason = _reason(str(error), f"sending failed with {type(error).__name__}")
    sys.stdout.write(reason)


if __name__ == "__main__":
    _main()
