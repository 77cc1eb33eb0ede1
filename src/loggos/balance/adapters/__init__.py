"""Adapters that put a `Pool` underneath httpx and aiohttp. Each imports its library only when it is imported itself.

    from loggos.balance.adapters.httpx import AsyncBalancedTransport, BalancedTransport
    from loggos.balance.adapters.aiohttp import BalancedSession

The other modules support these two:

    http.py                which responses count as failures, and which requests may be retried
    upload.py              streamed request bodies
    httpx_service.py       which httpx requests go through the pool
    aiohttp_route.py       how an aiohttp session connects to the chosen endpoint
    aiohttp_request.py     the objects that the session's request methods return
    aiohttp_websocket.py   WebSocket handshakes
"""
