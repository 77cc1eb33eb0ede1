"""A pool beneath well-known HTTP clients. Nothing is imported until it is asked for by name:

from loggos.balance.adapters.httpx import AsyncBalancedTransport, BalancedTransport
from loggos.balance.adapters.aiohttp import BalancedSession

http.py             what both share: which answers blame an end point, which requests may be sent again
upload.py           bodies that are made while they are sent
httpx_service.py    which requests are the pool's; aiohttp_route.py: how a session reaches an end point
aiohttp_request.py  what a session gives for a request; aiohttp_websocket.py: websockets
"""
