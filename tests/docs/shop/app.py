"""Responds with what a replica has: its variables, its build, and the releases that its database has seen."""

import json
import os
import subprocess
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        query = ["psql", os.environ["DATABASE_URL"], "-Atc", "select distinct host from releases"]
        names = ("ALLOWED_HOSTS", "CSRF_TRUSTED_ORIGINS", "SECRET_KEY", "AWS_STORAGE_BUCKET_NAME", "LOGGOS_COMMIT")
        found = {name: os.environ.get(name) for name in names}
        found |= {"build": Path("built.txt").read_text(), "rows": subprocess.check_output(query, text=True).split()}
        body = json.dumps(found).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer((os.environ["LOGGOS_HOST"], int(os.environ["PORT"])), Handler).serve_forever()
