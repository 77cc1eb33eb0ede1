"""A replica that answers each line on $PORT with its task's id, and is the primary while a file contains that id."""

import http.server
import os
import socketserver
import ssl
import sys
import threading
from pathlib import Path


class Lines(socketserver.StreamRequestHandler):
    def handle(self):
        for _ in self.rfile:
            self.wfile.write(f"{os.environ['LOGGOS_TASK']}\n".encode())


class Api(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.path == "/ready" or Path(leader).read_text() == os.environ["LOGGOS_TASK"] else 503)
        self.end_headers()


if __name__ == "__main__":
    api_port, leader, certificate = sys.argv[1:]
    socketserver.TCPServer.allow_reuse_address = True
    lines = socketserver.ThreadingTCPServer(("127.0.0.1", int(os.environ["PORT"])), Lines)
    threading.Thread(target=lines.serve_forever).start()
    api = socketserver.ThreadingTCPServer(("127.0.0.1", int(api_port)), Api)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    api.socket = context.wrap_socket(api.socket, server_side=True, do_handshake_on_connect=False)
    api.serve_forever()
