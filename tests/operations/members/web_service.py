"""A service for the tests of addresses. It returns its task's variables, and at /cluster first writes and reads a file."""

import json
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import loggos


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/cluster":
            with loggos.connect() as cluster:
                path = f"/written-by-{os.environ['LOGGOS_TASK']}"
                cluster.fs.pipe_file(path, bytes(2_000_000))
                assert len(cluster.fs.cat_file(path)) == 2_000_000
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({name: value for name, value in os.environ.items() if name.startswith("LOGGOS_")}).encode())


if __name__ == "__main__":
    ThreadingHTTPServer((os.environ["LOGGOS_HOST"], int(os.environ["PORT"])), Handler).serve_forever()
