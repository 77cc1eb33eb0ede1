"""The reverse proxy's HTTP/2 towards clients (RFC 9113).

The library hyperframe parses the frames and builds the rare ones, and the library hpack supplies the tables for header
compression. *Fields* are headers, and a *head* is an HTTP/1.1 message's first line with its fields.

The reasons are in docs/decisions/proxy.md.

frames.py       cuts the input into frames of bounded size, without I/O
blocks.py       decodes a request's fields, without I/O
fields.py       translates between lists of fields and the heads of HTTP/1.1, without I/O
connection.py   handles the frames, limits a client's use of resources, and lets its streams take turns in sending
stream.py       one request, which the rest of the proxy treats like a connection of HTTP/1.1
"""
