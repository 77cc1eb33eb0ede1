"""The Python clients. See test_secured_cluster.py for what they print."""

import asyncio
import os
import sys

import arq
import asyncpg
import psycopg
import redis
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

WRITE = "SELECT inet_server_port(), pg_current_xact_id()::text"
REDIS_URL = os.environ["REDIS_URL"]
FROM_PARTS = "://{DB_USER}:{DB_PASSWORD}@{DB_ADDRESS}/{DB_NAME}".format_map(os.environ)


async def redis_py(url, database):
    client = redis.from_url(url)

    def write():
        client.incr("writes")
        (own,) = client.client_list(client_id=[str(client.client_id())])
        assert own["db"] == str(database)
        return client.info("server")["tcp_port"]

    return lambda: asyncio.to_thread(write)


async def with_arq():
    pool = await arq.create_pool(arq.connections.RedisSettings.from_dsn(REDIS_URL))

    async def write():
        assert await pool.enqueue_job("resize")
        return (await pool.info("server"))["tcp_port"]

    return write


async def with_asyncpg():
    pool = await asyncpg.create_pool(os.environ["DATABASE_URL"], min_size=1)
    return lambda: pool.fetchval(WRITE)


async def sqlalchemy():
    engine = create_async_engine(f"postgresql+asyncpg{FROM_PARTS}")

    async def write():
        async with engine.begin() as connection:
            return await connection.scalar(text(WRITE))

    return write


async def libpq():
    async def write():
        async with await psycopg.AsyncConnection.connect(f"postgresql{FROM_PARTS}?sslmode=disable") as connection:
            return (await (await connection.execute(WRITE)).fetchone())[0]

    return write


async def keep_writing(name, connect):
    write = None
    while True:
        try:
            write = write or await connect()
            print(name, await write(), flush=True)
        except Exception as error:
            print(name, repr(error), file=sys.stderr, flush=True)
        await asyncio.sleep(1)


async def main():
    with_tls = f"{REDIS_URL.replace('redis:', 'rediss:')}?ssl_cert_reqs=required&ssl_ca_certs={os.environ['QUEUE_CA_FILE']}"
    clients = {
        "redis-py": lambda: redis_py(REDIS_URL, 0),
        "redis-py/1": lambda: redis_py(f"{REDIS_URL}/1", 1),
        "redis-py/tls": lambda: redis_py(with_tls, 0),
        "arq": with_arq,
        "asyncpg": with_asyncpg,
        "sqlalchemy/parts": sqlalchemy,
        "libpq/parts": libpq,
    }
    await asyncio.gather(*(keep_writing(name, connect) for name, connect in clients.items()))


asyncio.run(main())
