"""A static site on a real node: its pages get their style sheets through releases, and a visitor's cookie hides no fault."""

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
                    # The assets of a failed release last for only a few seconds.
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
