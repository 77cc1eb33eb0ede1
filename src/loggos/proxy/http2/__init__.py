"""HTTP/2 towards clients (RFC 9113). hyperframe parses the frames and builds the rare ones, and hpack has the fields' codes.

The reasons are in docs/decisions/proxy.md.

frames.py       cuts the input into frames of bounded size, without I/O
blocks.py       decodes a request's fields, without I/O
fields.py       translates between lists of fields and the heads of HTTP/1.1, without I/O
connection.py   handles the frames, limits a client, and takes turns among its streams
stream.py       one request, as the client of an exchange
"""
