"""Clients of a pooled address, with the settings of the manual: `python pool_clients.py URL COUNT FOLDER`.

COUNT connections of each driver stay open, and are never tested or opened again. While FOLDER has the file `busy`, each commits
about one transaction every few seconds. Each commit and each error is a line of the output.
"""

import asyncio
import random
import sys
import threading
import time
from pathlib import Path
from urllib.parse import urlsplit

import asyncpg
import dj_database_url
import django
import psycopg
from django.conf import settings
from django.db import connection, transaction
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

URL, COUNT, FOLDER = sys.argv[1], int(sys.argv[2]), Path(sys.argv[3])
PAUSE_S = COUNT / 25  # on average, so that each driver commits 25 times a second
INSERT = "INSERT INTO pooled (driver) VALUES ({}) RETURNING id"


def report(*words):
    sys.stdout.write(" ".join(str(word).replace("\n", " ") for word in words) + "\n")
    sys.stdout.flush()


async def keep_committing(driver, client, commit):
    report("connected", driver, client)
    while True:
        await asyncio.sleep(random.uniform(0, 2 * PAUSE_S))
        if (FOLDER / "busy").exists():
            report("began", driver, client)
            try:
                report("committed", driver, client, await commit())
            except Exception as error:
                report("failed", driver, client, time.strftime("%X"), repr(error))
                return


async def use_psycopg(client):
    session = await psycopg.AsyncConnection.connect(URL, autocommit=True)

    async def commit():
        async with session.transaction():
            return (await (await session.execute(INSERT.format("%s"), ["psycopg"], prepare=True)).fetchone())[0]

    await keep_committing("psycopg", client, commit)


async def use_asyncpg(client):
    session = await asyncpg.connect(URL)

    async def commit():
        async with session.transaction():
            return await session.fetchval(INSERT.format("$1"), "asyncpg")  # which prepares it once

    await keep_committing("asyncpg", client, commit)


async def use_sqlalchemy(client):
    engine = create_async_engine(f"postgresql+asyncpg://{urlsplit(URL).netloc}/app", pool_size=1)

    async def commit():
        async with engine.begin() as session:
            return await session.scalar(text(INSERT.format(":driver")), {"driver": "sqlalchemy"})

    await keep_committing("sqlalchemy", client, commit)


def use_django(client):
    connection.ensure_connection()

    def commit():
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(INSERT.format("%s"), ["django"])
            return cursor.fetchone()[0]

    report("connected", "django", client)
    while True:
        time.sleep(random.uniform(0, 2 * PAUSE_S))
        if (FOLDER / "busy").exists():
            report("began", "django", client)
            try:
                report("committed", "django", client, commit())
            except Exception as error:
                report("failed", "django", client, time.strftime("%X"), repr(error))
                return


async def main():
    settings.configure(DATABASES={"default": dj_database_url.parse(URL, conn_max_age=None, disable_server_side_cursors=True)})
    django.setup()
    for client in range(COUNT):
        threading.Thread(target=use_django, args=(client,), daemon=True).start()
    await asyncio.gather(use_sqlalchemy(0), *(use(client) for use in (use_psycopg, use_asyncpg) for client in range(COUNT)))


asyncio.run(main())
