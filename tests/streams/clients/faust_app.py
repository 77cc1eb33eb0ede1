"""A Faust application that counts words in a table. It sends the words on its command line, and prints their totals.

python faust_app.py SERVERS NAME GUARANTEE WORD...
"""

import asyncio
import json
import sys

import faust


async def main(servers, name, guarantee, *sent):
    app = faust.App(
        name,
        broker=[f"kafka://{server}" for server in servers.split(",")],
        store="memory://",  # so only the changelog topic can restore the table
        processing_guarantee=guarantee,
        topic_partitions=2,
        web_enabled=False,
    )
    words = app.topic(f"{name}-words", key_type=str, value_type=str, internal=True)
    counts = app.Table("counts", default=int)
    counted = asyncio.Queue()

    @app.agent(words)
    async def count(stream):
        async for word in stream:
            counts[word] += 1
            counted.put_nowait(word)

    app.finalize()
    await app.start()
    await app.tables.wait_until_recovery_completed()
    recovered = dict(counts)
    for word in sent:
        await words.send(key=word, value=word)
    for _ in sent:
        await counted.get()
    print(json.dumps({"recovered": recovered, "counts": dict(counts)}), flush=True)
    await app.stop()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
