"""Sends jobs with each library to the Redis at the port in the first argument: some that are due, and one that is not."""

import asyncio
import sys
from datetime import timedelta

import arq
import celery
import dramatiq
import huey
import redis
import rq
from dramatiq.brokers.redis import RedisBroker

PORT = int(sys.argv[1])
URL = f"redis://127.0.0.1:{PORT}"

app = celery.Celery(broker=f"{URL}/0", backend=f"{URL}/0")
for priority in (0, 0, 3, 9):
    app.send_task("job", priority=priority)
app.send_task("job", queue="mail")
app.control.ping(timeout=0.1)

options = {"sep": ":", "priority_steps": list(range(10)), "global_keyprefix": "shop_"}
app = celery.Celery(broker=f"{URL}/1", broker_transport_options=options)
for priority in (0, 5):
    app.send_task("job", queue="a:b", priority=priority)

queue = rq.Queue("high", connection=redis.Redis(port=PORT))
queue.enqueue("math.sqrt", -1)
rq.SimpleWorker([queue], connection=queue.connection).work(burst=True)  # which leaves a failed job
for _ in range(3):
    queue.enqueue("math.sqrt", 1)
queue.enqueue_in(timedelta(hours=1), "math.sqrt", 1)

dramatiq.set_broker(RedisBroker(url=URL))
actor = dramatiq.actor(lambda: None, actor_name="job", queue_name="images")
for delay_ms in (None, None, 3_600_000):
    actor.send_with_options(delay=delay_ms)

for name, kind in (("plain", huey.RedisHuey), ("ranked", huey.PriorityRedisHuey)):
    kind(name, url=URL).task(name="job")(lambda: None)()


async def with_arq():
    pool = await arq.create_pool(arq.connections.RedisSettings(port=PORT))
    for delay_s in (None, None, 3_600):
        await pool.enqueue_job("job", _defer_by=delay_s)
    await pool.aclose()


asyncio.run(with_arq())
