"""A shop whose orders each have a row, an upload, a job, and a line in a SQLite file."""

import json
import os
import sqlite3
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg
import redis
from django.conf import settings
from django.core.files.base import ContentFile
from django.core.files.storage import storages

settings.configure(
    STORAGES={"default": {"BACKEND": "storages.backends.s3.S3Storage"}},
    AWS_STORAGE_BUCKET_NAME=os.environ.get("AWS_STORAGE_BUCKET_NAME"),
)
uploads = storages["default"]
jobs = redis.Redis.from_url(os.environ["REDIS_URL"])
DATA_DIR = os.environ.get("DATA_DIR", "data")


def sql(text, *values):
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        cursor = connection.execute(text, values)
        return [value for (value,) in cursor] if cursor.description else []


def journal(text, *values):
    with closing(sqlite3.connect(os.path.join(DATA_DIR, "journal.sqlite3"), timeout=30)) as connection, connection:
        return [value for (value,) in connection.execute(text, values)]


def install():
    sql("CREATE TABLE orders (number int PRIMARY KEY)")
    journal("PRAGMA journal_mode = WAL")
    journal("CREATE TABLE orders (number)")


def order(number):
    uploads.save(f"scans/{number}", ContentFile(f"the scan of order {number}".encode() * 100))
    jobs.rpush("jobs", number)
    sql("INSERT INTO orders VALUES (%s)", int(number))
    journal("INSERT INTO orders VALUES (?)", int(number))


def cancel(number):
    sql("DELETE FROM orders WHERE number = %s", int(number))
    journal("DELETE FROM orders WHERE number = ?", int(number))
    uploads.delete(f"scans/{number}")


def work(number):
    jobs.lrem("jobs", 0, number)


def is_intact(name):
    with uploads.open(f"scans/{name}") as scan:
        return scan.read() == f"the scan of order {name}".encode() * 100


def state():
    return {
        "rows": sql("SELECT number FROM orders"),
        "uploads": [int(name) for name in uploads.listdir("scans")[1] if is_intact(name)],
        "jobs": [int(job) for job in jobs.lrange("jobs", 0, -1)],
        "journal": journal("SELECT number FROM orders"),
        "integrity": journal("PRAGMA integrity_check"),
    }


PAGES = {"": lambda: "a shop", "install": install, "order": order, "cancel": cancel, "work": work, "state": state}


class Shop(BaseHTTPRequestHandler):
    def do_GET(self):
        page, *arguments = self.path[1:].split("/")
        body = json.dumps(PAGES[page](*arguments)).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer((os.environ.get("LOGGOS_HOST", "127.0.0.1"), int(os.environ["PORT"])), Shop).serve_forever()
