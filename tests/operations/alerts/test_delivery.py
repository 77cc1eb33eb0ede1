"""Messages as local servers receive them, and the URLs that are refused."""

from __future__ import annotations

import json

import pytest

from loggos.base.errors import ConfigError
from loggos.operations.alerts.delivery import deliver, notify
from loggos.operations.alerts.dispatcher import Alert, State
from loggos.operations.alerts.message import Message
from loggos.operations.alerts.urls import describe, load_plugin
from tests.operations.alerts.test_dispatcher import problem
from tests.operations.receivers import MailServer, Webhook

pytestmark = pytest.mark.slow

MARKUP = "<b>x</b> @everyone <!channel> <@123> [a](b) **bold**\r\nBcc: other@example.com\x1b[0m"
MESSAGE = Message("shop", 1, "host", (Alert(State.FIRING, problem("task_failed", subject=MARKUP, what=MARKUP, cause=MARKUP)),))
DISCORD = f"discord://{'1' * 24}/{'t' * 64}"
SLACK = "slack://T1JJ3T3L2/A1BRTD4JD/SECRETSECRETSECRETSECRET"


def send(url, **options):
    return deliver(describe(url)[0], url, MESSAGE, **options)


def test_a_plain_webhook_receives_json_with_its_query_and_password():
    with Webhook() as hook:
        assert send(f"http://me:p%40ss@{hook.address}/a%2Fb/?Token=x%2By&format=1") == ""
    [request] = hook.received
    assert request.target == "/a%2Fb/?Token=x%2By&format=1"
    assert request.headers["Authorization"] == "Basic bWU6cEBzcw=="
    assert (request.data["alerts"][0]["state"], request.data["alerts"][0]["cause"]) == ("firing", MARKUP)
    assert not any(each in request.data["text"] for each in ("<", "@everyone", "](", "**"))


def test_markup_stays_text_in_mail():
    with MailServer() as server:
        assert send(server.url) == send(server.url + "&format=html") == ""
    plain, rich = server.received
    assert plain.data.get_content_type() == "text/plain"
    assert "<b>x</b> @everyone" in plain.text
    assert "\nBcc" not in plain.text
    assert "Bcc" not in plain.headers
    page = rich.data.get_body(("html",)).get_content()
    assert "&lt;b&gt;" in page
    assert "<b>" not in page


def at(hook, url):
    """Return the URL's plugin as a subclass that has the local server in place of the service's fixed address."""
    plugin = load_plugin(url)
    base = type(plugin)
    [attribute] = [each for each in ("notify_url", "webhook_url") if hasattr(base, each)]
    plugin.__class__ = type(base.__name__, (base,), {attribute: hook.url, "__module__": base.__module__})
    return plugin


@pytest.mark.parametrize("url", [DISCORD, DISCORD + "?format=markdown", SLACK, SLACK + "?format=markdown", SLACK + "?blocks=yes"])
def test_markup_and_mentions_stay_text_in_chat(url):
    with Webhook() as hook:
        assert notify(at(hook, url), MESSAGE)
    sent = json.dumps(hook.received[0].data)
    assert "everyone" in sent
    assert not any(each in sent for each in ("@everyone", "<!channel", "<@123", "](", "<b>"))
    assert "**" not in sent or url.startswith("slack")


def test_many_problems_fit_the_limit_of_the_service():
    alerts = tuple(Alert(State.FIRING, problem("task_failed", subject=f"task_{each}")) for each in range(500))
    with Webhook() as hook:
        assert notify(at(hook, DISCORD), Message("shop", 1, "host", alerts))
    [request] = hook.received
    assert len(request.data["content"]) <= 2000
    assert "500 alerts in all" in request.data["content"]


def test_failures_have_a_reason_without_credentials():
    with Webhook() as hook, MailServer() as mail:
        assert "redirects" in send(f"http://{hook.address}/moved")
        assert "redirects" in send(f"json://{hook.address}/moved")
        assert send(f"http://{hook.address}/hang", timeout_s=1) == "the delivery did not finish within 1 s"
        assert send(f"https://{hook.address}/SECRET") == "the TLS handshake failed"
        hook.is_refusing = mail.is_refusing = True
        assert send(f"json://me:SECRET@{hook.address}/SECRET?optional=yes") == "the server responded with HTTP status 503"
        assert send(mail.url) == "the mail server responded with status 451"


def test_a_mail_password_is_sent_unencrypted_only_on_request():
    url = "://me:SECRET@example.com?to=team@example.com"
    with pytest.raises(ConfigError, match=r"unencrypted: write mailtos://"):
        describe(f"mailto{url}")
    for accepted in (
        f"mailtos{url}",
        f"mailto{url}&mode=insecure",
        "mailto://example.com?from=a@example.com&to=team@example.com",
    ):
        assert describe(accepted) == ("mail", "team@example.com")


def test_urls_that_act_on_the_machine_are_refused(tmp_path):
    file = tmp_path / "file.json"
    file.write_text("{}")
    mail = f"mailto://me:SECRET@example.com?pgpprv={file}"
    for url in ("syslog://", "DBUS://", "kde://", "gnome://", "macosx://", "windows://", f"{SLACK}?Template={file}", mail):
        with pytest.raises(ConfigError, match="own machine"):
            describe(url)


@pytest.mark.parametrize(
    "url",
    ["SECRET", "file:///SECRET", "tgram://SECRET", "http://", "https://me:SECRET/x@host", "http://[SECRET", "json://a\nSECRET"],
)
def test_an_error_does_not_repeat_the_url(url, capfd):
    with pytest.raises(ConfigError) as raised:
        describe(url)
    assert "SECRET" not in f"{raised.value} {capfd.readouterr()}"


def test_a_description_has_no_credentials():
    assert describe("https://me:SECRET@SECRET.example.com/SECRET?SECRET") == ("webhook", "https://*.example.com/...")
    assert describe(SLACK.replace("slack://", "https://hooks.slack.com/services/")) == ("slack", "Slack")
    assert describe("mailtos://me:SECRET@example.com?to=team@example.com") == ("mail", "team@example.com")
