"""Sites on real nodes: their pages get their assets through releases, and a visitor's cookie hides no fault."""

from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from tests.fleet.code.projects import write_files
from tests.fleet.running import DEADLINE_S, running_fleet
from tests.waiting import wait_for

pytestmark = pytest.mark.process

FLEET = """
[application]
name = "shop"
build = "mkdir static && touch static/site.$(cat digest).css"

[service.web]
command = "python server.py"
route = "shop.example"
healthy_after = "{healthy_after}"
"""
SERVER = """
import http.server, itertools, os

fails = itertools.cycle([False, True])  # so that the visitor gets the cookie

class Handler(http.server.SimpleHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/cart" and os.path.exists("broken") and next(fails):
            self.send_error(500)
        else:
            self.path = "/digest" if self.path in ("/", "/cart") else self.path
            super().do_GET()

http.server.ThreadingHTTPServer((os.environ["LOGGOS_HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"""
EMBEDDING_FLEET = """
[application]
name = "shop"

[service.web]
command = "python server.py"
route = "shop.example"
healthy_after = "{healthy_after}"
{more}
"""
EMBEDDING_SERVER = """
import http.server, os

FILES = {
    "/": ("text/html", '<script type="module" src="/assets/index-DIGEST.js"></script>'),
    "/assets/index-DIGEST.js": ("text/javascript", 'onclick = () => import("./lazy-DIGEST.js")'),
    "/assets/lazy-DIGEST.js": ("text/javascript", "DIGEST"),
}

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path not in FILES:
            return self.send_error(500 if self.path == "/cart" and IS_BROKEN else 404)
        self.send_response(200)
        self.send_header("Content-Type", FILES[self.path][0])
        self.end_headers()
        self.wfile.write(FILES[self.path][1].encode())

http.server.ThreadingHTTPServer((os.environ["LOGGOS_HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"""
FIRST, SECOND, THIRD = "0a1b2c3d4e5f", "1a2b3c4d5e6f", "2a3b4c5d6e7f"


def test_pages_get_their_assets_through_a_release_a_revert_and_a_failed_trial(tmp_path):
    def write(digest, healthy_after="2s", **more):
        write_files(tmp_path, {"fleet.toml": FLEET.format(healthy_after=healthy_after), "digest": digest, **more})

    def style_sheet(digest):
        return httpx.get(f"{fleet.proxies[0]}/static/site.{digest}.css", **options).status_code  # as a CDN, without cookies

    def visit_during(*words):
        """Return the command's result, and the digests of the pages that one visitor has seen."""
        seen = []
        with ThreadPoolExecutor(1) as pool, httpx.Client(base_url=fleet.proxies[0], **options) as visitor:
            command = pool.submit(fleet.cli, "fleet", *words, cwd=tmp_path, check=False)

            def visit():
                is_done = command.done()
                if (page := visitor.get("/cart")).status_code != 500:
                    # This page is no HTML, so the proxy may not know the style sheet of the release that fails.
                    assert style_sheet(page.raise_for_status().text) == 200 or page.text == THIRD
                    seen.extend([page.text] * (seen[-1:] != [page.text]))
                return is_done

            wait_for(visit, "the release", fleet.command_s, poll_s=0.02)
        return command.result(), seen

    options = {"headers": {"Host": "shop.example"}, "timeout": DEADLINE_S, "trust_env": False, "verify": False}
    with running_fleet(1) as fleet:
        fleet.command_s = 240
        write(FIRST, **{"server.py": SERVER})
        fleet.cli("fleet", "apply", cwd=tmp_path)
        wait_for(lambda: style_sheet(FIRST) == 200, "the site")
        write(SECOND)
        done, seen = visit_during("apply")
        assert (done.returncode, seen) == (0, [FIRST, SECOND]), done
        assert (style_sheet(FIRST), style_sheet(THIRD)) == (200, 404)

        done, seen = visit_during("revert", "shop")
        assert (done.returncode, seen[-1]) == (0, FIRST), done
        assert style_sheet(SECOND) == 200

        write(THIRD, healthy_after="3m", broken="")
        done, seen = visit_during("apply")
        assert THIRD in seen
        assert done.returncode == 1 and "returned 5xx" in done.stdout + done.stderr, done


@pytest.mark.slow
def test_embedded_assets_that_nobody_has_requested_outlast_their_release_until_they_are_withdrawn(tmp_path):
    def apply(digest, healthy_after="2s", more=""):
        server = EMBEDDING_SERVER.replace("DIGEST", digest).replace("IS_BROKEN", str(digest == THIRD))
        write_files(tmp_path, {"fleet.toml": EMBEDDING_FLEET.format(healthy_after=healthy_after, more=more), "server.py": server})
        return fleet.cli("fleet", "apply", cwd=tmp_path, check=digest != THIRD)

    def get(path):
        return httpx.get(fleet.proxies[0] + path, headers={"Host": "shop.example"}, timeout=DEADLINE_S, trust_env=False)

    def available():
        """Return the releases whose lazy chunks are served once a single replica is left."""
        wait_for(lambda: [one["state"] for one in fleet.tasks("shop.web") if one["state"] != "ended"] == ["ready"], "one replica")
        return [digest for digest in (FIRST, SECOND, THIRD) if get(f"/assets/lazy-{digest}.js").text == digest]

    with running_fleet(1) as fleet, ThreadPoolExecutor(1) as pool:
        fleet.command_s = 240
        apply(FIRST)
        apply(SECOND)
        assert available() == [FIRST, SECOND]
        fleet.cli("fleet", "revert", "shop", cwd=tmp_path)
        assert available() == [FIRST, SECOND]

        failing = pool.submit(apply, THIRD, "3m")
        wait_for(lambda: get("/cart") and failing.done(), "the trial", fleet.command_s, poll_s=0.02)
        assert failing.result().returncode == 1
        assert available() == [FIRST, SECOND, THIRD]

        apply(SECOND, more="assets = false")
        assert available() == [SECOND]
        apply(FIRST, more="singleton = true")
        apply(SECOND, more="singleton = true")  # the replica stops before its successor starts
        assert available() == [FIRST, SECOND]
