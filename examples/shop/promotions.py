"""The singleton: puts one product after another on offer. It needs no lock, because the fleet never runs two of it."""

import itertools
import time

from shop import PRICES_CENTS, PROMOTION, Promotion

import loggos

with loggos.connect() as cluster:
    promotion = cluster.config(PROMOTION, Promotion)
    for product in itertools.cycle(PRICES_CENTS):
        promotion.update(product=product)  # The cluster rejects this write once the fleet has replaced this task.
        print(f"{product} is on offer", flush=True)
        time.sleep(30)
