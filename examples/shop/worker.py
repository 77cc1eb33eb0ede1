"""The worker: ships each order. The replicas share the topic's partitions, and the fleet adds one when they fall behind."""

import signal
import sys
import time

from shop import ORDERS, SHIPMENTS, Order

import loggos

signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # This leaves the group, so the other replicas take over at once.

with loggos.connect() as cluster:
    shipments = cluster.topic(SHIPMENTS, Order)
    for record in cluster.topic(ORDERS, Order).read(group="shop-workers"):
        time.sleep(0.01)  # stands in for a call to the warehouse
        shipments.send(record.value, key=record.key)  # An order may be shipped again after a crash: its id shows that.
