"""A visitor of examples/notes, who keeps adding notes with attachments, and remembers those that the site has acknowledged."""

import html
import itertools
import re
import threading
import time
from collections import Counter
from contextlib import contextmanager, suppress

import httpx

from tests.fleet.notes import PASSWORD
from tests.waiting import wait_for

HOST = "notes.example.org"
PAUSE_S = 0.5


def attachment_of(text):
    return text.encode() * 500


class Visitor:
    """Stands in for a browser: the site's name resolves to `site.nodes`, and an address that does not connect is skipped."""

    def __init__(self, site, tls):
        self.acknowledged = []
        self.acknowledged_s = {}
        self.failures = Counter()
        self._site = site
        self._tls = tls
        self._cookies = {}
        self._turns = itertools.count()

    def request(self, method, path, **content):
        turn = next(self._turns) % len(nodes := self._site.nodes)
        headers = {"Host": HOST, "Origin": f"https://{HOST}", "X-CSRFToken": self._cookies.get("csrftoken", "")}
        options = {"headers": headers, "cookies": self._cookies, "timeout": httpx.Timeout(60, connect=3)}
        options |= {"verify": self._tls, "trust_env": False}
        for machine in nodes[turn:] + nodes[:turn]:
            with suppress(httpx.ConnectError, httpx.ConnectTimeout), httpx.Client(**options) as http:
                response = http.request(method, f"https://{machine.host}{path}", extensions={"sni_hostname": HOST}, **content)
                self._cookies.update(response.cookies)
                return response
        raise httpx.ConnectError("no machine serves the site")

    def page(self, path="/"):
        """Return a page's text, or "" if there is no response."""
        with suppress(httpx.TransportError):
            return self.request("GET", path).text
        return ""

    def sign_in(self):
        wait_for(lambda: "Sign in" in self.page("/login"), "the login page", poll_s=1)
        assert self.request("POST", "/login", data={"username": "ada", "password": PASSWORD}).status_code == 302

    def add_note(self):
        text = f"note-{next(self._turns)}"
        try:
            response = self.request("POST", "/", data={"text": text}, files={"attachment": (text, attachment_of(text))})
            outcome = response.headers.get("Location", response.status_code)
        except httpx.TransportError as error:
            outcome = type(error).__name__
        if outcome == "/":
            self.acknowledged_s[text] = time.monotonic()
            self.acknowledged.append(text)
        else:
            self.failures[outcome] += 1
            print(time.strftime("%X"), text, outcome, flush=True)

    @contextmanager
    def writing(self):
        done = threading.Event()

        def write():
            while not done.wait(PAUSE_S):
                self.add_note()

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def await_service(self):
        """Wait until a further note is acknowledged, a worker has counted its words, and an attachment's link works."""
        count = len(self.acknowledged) + 1

        def is_served():
            page = self.page()
            return any(f"{text} <small>words: 1" in page for text in self.acknowledged[count:]) and page

        page = wait_for(is_served, "a note that a worker has counted", poll_s=2)
        link, name = re.search(rf'<a href="https://{HOST}(.*?)">(note-\d+)', page).groups()
        wait_for(lambda: self.page(html.unescape(link)).encode() == attachment_of(name), "the attachment", poll_s=1)
