"""Writes records in Avro and Protobuf, and serves fixed responses as a registry would."""

import io
import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import fastavro

from loggos.analytics.decoding.formats import RecordDecoder, RegistrySettings
from loggos.analytics.decoding.schema import TopicSchema


def decoder(settings=None, **schema):
    return RecordDecoder("orders", TopicSchema(**schema), settings or RegistrySettings())


def framed(schema_id, body):
    return b"\0" + schema_id.to_bytes(4) + body


def record(name="Order", /, **fields):
    return {"type": "record", "name": name, "fields": [{"name": field, "type": kind} for field, kind in fields.items()]}


def avro(schema, value):
    output = io.BytesIO()
    fastavro.schemaless_writer(output, schema, value)
    return output.getvalue()


@contextmanager
def serving(responses, authorization=None, tls=None):
    """Yield a URL that answers with `responses` by path, and the list of the Authorization headers that it received."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.headers["Authorization"])
            missing = {"error_code": 40403 if self.path.startswith("/schemas/") else 404}
            body = responses.get(self.path.partition("?")[0], missing)
            self.send_response(401 if requests[-1] != authorization else 404 if body is missing else 200)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        try:
            yield f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}", requests
        finally:
            server.shutdown()
            thread.join()
