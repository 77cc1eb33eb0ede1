"""Helpers for examples/notes: its wheels, a visitor, and steady load."""

import hashlib
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path

NOTES = Path(__file__).parents[2] / "examples" / "notes"
HOST = "notes.localhost"
PASSWORD = "seven blue lanterns"
REQUESTS_PER_S = 50
OPEN_MAX = 500  # requests, each of which takes a thread


def wheels(python_version=f"{sys.version_info.major}.{sys.version_info.minor}"):
    """Return a cached folder with the example's requirements, so that the nodes need no package index."""
    requirements = NOTES / "requirements.txt"
    digest = hashlib.sha256(requirements.read_bytes() + sys.version.encode()).hexdigest()[:12]  # pip applies its own markers
    folder = Path.home() / ".cache/loggos/wheels" / f"notes-{python_version}-{digest}"
    if not folder.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as scratch:
            options = ["--quiet", "--only-binary=:all:", f"--python-version={python_version}", "--dest", f"{scratch}/wheels"]
            subprocess.run([sys.executable, "-m", "pip", "download", *options, "-r", requirements], check=True)
            Path(scratch, "wheels").rename(folder)
    return folder


def submit(http, path, files=None, **fields):
    """Fill in the form of a page as a browser does, and return the page that follows."""
    token = re.search(r'name="csrfmiddlewaretoken" value="(\w+)"', http.get(path).raise_for_status().text)[1]
    fields["csrfmiddlewaretoken"] = token
    return http.post(path, data=fields, files=files, follow_redirects=True).raise_for_status().text


def _status(proxy):
    with closing(HTTPConnection(proxy.removeprefix("http://"), timeout=120)) as connection:
        try:
            connection.request("GET", "/login", headers={"Host": HOST})
            response = connection.getresponse()
            response.read()
        except (OSError, HTTPException) as error:
            return type(error).__name__
        return response.status


@contextmanager
def steady_load(proxies, *, request=_status, per_s=REQUESTS_PER_S, open_max=OPEN_MAX):
    """Send requests at a fixed rate. Yield a Counter, which has their outcomes after the block."""
    outcomes, sent, done = Counter(), [], threading.Event()
    slots = threading.Semaphore(open_max)

    def send():
        began = time.monotonic()
        while not done.wait(began + len(sent) / per_s - time.monotonic()):
            slots.acquire()
            sent.append(pool.submit(request, proxies[len(sent) % len(proxies)]))
            sent[-1].add_done_callback(lambda _: slots.release())

    with ThreadPoolExecutor(open_max + 1) as pool:  # one thread sends
        sender = pool.submit(send)
        try:
            yield outcomes
        finally:
            done.set()
            sender.result()
    outcomes.update(each.result() for each in sent)
