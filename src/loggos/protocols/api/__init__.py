"""The contract of the admin API and of the fleet's API, which servers and clients share.

endpoint.py says how an endpoint is declared. The other modules declare the endpoints whose requests and replies need only the
lowest layers. Any other endpoint is declared in an `endpoints` module of the package that has its types.
"""
