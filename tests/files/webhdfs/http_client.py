"""Sends single HTTP requests to a WebHDFS server, which can be Loggos or Apache HDFS."""

import json
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlencode, urlsplit

from loggos.base.users import process_user
from loggos.files.webhdfs.router import OPERATIONS

SUPERUSER = process_user()
METHODS = {op: method for method, op in OPERATIONS}


def request(method, url, body=None, follows=True):
    """Send a request, and return the response's status, body and Location header.

    A JSON body is decoded. A 307 redirect is followed unless `follows` is false.
    """
    parts = urlsplit(url)
    with closing(HTTPConnection(parts.netloc, timeout=120)) as connection:
        connection.request(method, f"{parts.path}?{parts.query}", body)
        reply = connection.getresponse()
        text, location = reply.read().decode(), reply.getheader("Location")
    if follows and reply.status == 307:
        return request(method, location, body)
    return reply.status, json.loads(text) if text.startswith("{") else text, location


def send_request(server, op, path, user=SUPERUSER, **parameters):
    """Run a WebHDFS operation, and return the status with the body, or with the exception's name if the operation fails.

    CREATE and APPEND upload the three bytes `abc`.
    """
    url = f"{server}/webhdfs/v1{path}?{urlencode({'op': op, 'user.name': user, **parameters})}"
    status, body, _ = request(METHODS[op], url, b"abc" if op in ("CREATE", "APPEND") else None)
    return status, body if status < 400 else body["RemoteException"]["exception"]
