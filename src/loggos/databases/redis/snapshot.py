"""The command that saves a Redis replica's data for a backup.

It runs as a separate process next to the replica, before each backup of the replica's volume. It has the primary bring its
archive up to date and bookmark it. The volume's snapshot folder, which is all that a backup copies, then needs no data.

If the Redis is a cache or cannot archive, the folder gets an RDB dump and the volume's *record* instead. The record has the
*position*, which says how recent the data is, so that the replica with the newest data becomes the primary after a restore.
"""

from __future__ import annotations

import asyncio
import os
import sys
from contextlib import closing
from pathlib import Path
from time import time_ns
from typing import Final

import msgspec

from loggos.databases.redis.connection import BOOKMARK, FAILURES, Connection, RedisError, trusting
from loggos.databases.redis.election import EMPTY
from loggos.databases.redis.instance import Instance, local_host, own_port, volume_path
from loggos.databases.redis.volume import DUMP, RECORD, Record, read_record
from loggos.fleet.managed.redis import names

POLL_S: Final = 0.1
ANSWER_S: Final = 60.0  # the timeout of each command to Redis
BOOKMARK_S: Final = 300.0  # for the primary to rewrite and archive all of its data. It leaves as long for a dump.


async def _await_idle(redis: Connection) -> dict[str, str]:
    """Return the INFO on persistence, once Redis is neither saving, rewriting its append-only file, nor loading."""
    while True:
        info = await redis.fields("INFO", "persistence")
        if info["rdb_bgsave_in_progress"] == info["aof_rewrite_in_progress"] == info["loading"] == "0":
            return info
        await asyncio.sleep(POLL_S)


async def _bookmark(instance: Instance, record: Record) -> None:
    """Have the primary of the record's term archive all writes so far, and mark that point. Raises one of FAILURES."""
    hosts = {member.address: (member.host, member.api_port) for member in instance.others}
    hosts[instance.own.host, own_port()] = (local_host(os.environ["LOGGOS_HOST"]), instance.own.api_port)
    if record.term.address not in hosts:
        raise RedisError("it has no primary")
    with closing(Connection(*hosts[record.term.address], trusting(instance), timeout_s=BOOKMARK_S)) as launcher:
        await launcher.demand(BOOKMARK, instance.admin_password)


async def take_snapshot() -> None:
    """Save the data as of one moment, in the archive or else as a dump. Raises one of FAILURES."""
    instance = Instance.load()
    volume = volume_path()
    try:
        await _bookmark(instance, read_record(volume) or Record())
    except FAILURES:
        await _dump(instance, volume)
    else:
        folder = volume / names.SNAPSHOT
        folder.mkdir(exist_ok=True)
        (folder / DUMP).unlink(missing_ok=True)
        (folder / RECORD).write_bytes(msgspec.json.encode(Record()))


async def _dump(instance: Instance, volume: Path) -> None:
    login = (names.ADMIN, instance.admin_password)
    redis = Connection(local_host(os.environ["LOGGOS_HOST"]), own_port(), trusting(instance), *login, timeout_s=ANSWER_S)
    await _await_idle(redis)
    # The record is read before the dump is made, so that its position never claims more data than the dump has.
    record = read_record(volume)
    if record is None or record.position == EMPTY:
        raise RedisError("it has not received its data yet")
    # A primary has no master_link_status, and passes.
    if (await redis.fields("INFO", "replication")).get("master_link_status", "up") != "up":
        raise RedisError(f"it is not connected to a primary, so its data may be old: see `loggos db show {instance.name}`")
    (volume / DUMP).unlink(missing_ok=True)  # An earlier dump must not be mistaken for this one if saving fails.
    record.dumped_ms = time_ns() // 1_000_000
    await redis.call("BGSAVE")
    if (await _await_idle(redis))["rdb_last_bgsave_status"] != "ok":
        raise RedisError(f"it cannot write the file: see `loggos fleet logs {instance.name}`")
    folder = volume / names.SNAPSHOT
    folder.mkdir(exist_ok=True)
    (volume / DUMP).rename(folder / DUMP)
    (folder / RECORD).write_bytes(msgspec.json.encode(record))


if __name__ == "__main__":
    os.umask(0o077)
    try:
        asyncio.run(take_snapshot())
    except FAILURES as failure:
        sys.exit(f"Redis has saved no snapshot: {failure}")
