"""A service that connects to its cluster for each request, and so responds only while its addresses, CA and user are valid."""

import os
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

import loggos


class Greeter(BaseHTTPRequestHandler):
    def do_GET(self):
        with loggos.connect() as cluster:
            greeting, _ = cluster.kazoo.get("/greeting")
        self.send_response(200)
        self.end_headers()
        self.wfile.write(greeting)


if __name__ == "__main__":
    ThreadingTCPServer.allow_reuse_address = True
    ThreadingTCPServer((os.environ["LOGGOS_HOST"], int(os.environ["PORT"])), Greeter).serve_forever()
