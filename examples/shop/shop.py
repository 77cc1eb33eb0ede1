"""What the shop's programs share."""

from dataclasses import dataclass

ORDERS = "shop-orders"  # a topic
SHIPMENTS = "shop-shipments"  # a topic
PROMOTION = "/shop/promotion"  # a znode
PRICES_CENTS = {"coffee": 900, "tea": 600, "cocoa": 750}


@dataclass
class Order:
    id: str
    product: str
    cents: int


@dataclass
class Promotion:
    product: str = ""  # which is sold at half price
