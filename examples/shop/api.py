"""The API: `POST /orders?product=tea` writes an order to a topic, and responds once the order is stored."""

import hashlib
import os
import uuid
from dataclasses import asdict

from aiohttp import web
from shop import ORDERS, PRICES_CENTS, PROMOTION, Order, Promotion

import loggos

VERSION = os.environ.get("VERSION", "1")


def check_for_fraud(order):
    """Stand in for real work, with a few milliseconds of CPU."""
    hashlib.pbkdf2_hmac("sha256", order.id.encode(), b"shop", 5_000)


async def serve_shop(app):
    """Add the routes, and stay connected to the cluster until the last request has been answered."""
    async with loggos.connect_async() as cluster:
        orders = cluster.topic(ORDERS, Order)
        promotion = await cluster.config(PROMOTION, Promotion)

        async def place_order(request):
            product = request.query.get("product", "")
            if product not in PRICES_CENTS:
                raise web.HTTPBadRequest(text=f"choose a product: {', '.join(PRICES_CENTS)}\n")
            cents = PRICES_CENTS[product] // (2 if product == promotion.value.product else 1)
            order = Order(uuid.uuid4().hex, product, cents)
            check_for_fraud(order)
            await orders.send(order, key=order.id)
            return web.json_response({**asdict(order), "version": VERSION}, status=201)

        async def health(request):
            return web.json_response({"version": VERSION})

        app.add_routes([web.post("/orders", place_order), web.get("/health", health)])
        yield


if __name__ == "__main__":
    app = web.Application()
    app.cleanup_ctx.append(serve_shop)
    # On SIGTERM, run_app stops accepting connections and finishes the requests that it has.
    web.run_app(app, host=os.environ["LOGGOS_HOST"], port=int(os.environ["PORT"]), access_log=None)
