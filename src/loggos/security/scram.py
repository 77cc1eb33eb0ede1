"""The server's side of SCRAM (RFC 5802 and RFC 7677), without channel binding. There is no I/O, and randomness is an argument.

    client-first    n,,n=USER,r=CLIENT_NONCE
    server-first    r=NONCE,s=SALT,i=ITERATIONS          NONCE is CLIENT_NONCE followed by the server's part
    client-final    c=biws,r=NONCE,p=PROOF
    server-final    v=SIGNATURE

An unknown user gets a server-first message like any other, and fails only at the proof.
"""

from __future__ import annotations

import binascii
import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from typing import Final

from loggos.base.errors import ClientError
from loggos.security.credentials import ScramVerifier

_NAME: Final = rb"(?:[^\0=,]|=2C|=3D)+"
_NONCE: Final = rb"[\x21-\x2b\x2d-\x7e]+"  # printable, except the comma
_EXTENSIONS: Final = rb"(?:,[A-Za-z]+=[^\0,]+)*"
_CLIENT_FIRST: Final = re.compile(
    rb"(?P<header>[ny],(?:a=(?P<authzid>%s))?,)(?P<bare>n=(?P<user>%s),r=(?P<nonce>%s)%s)" % (_NAME, _NAME, _NONCE, _EXTENSIONS)
)
_CLIENT_FINAL: Final = re.compile(
    rb"(?P<signed>c=(?P<binding>[^,]+),r=(?P<nonce>%s)%s),p=(?P<proof>[^,]+)" % (_NONCE, _EXTENSIONS)
)


class ScramError(ClientError):
    """Raised when a client's SCRAM message is malformed or unsupported. Its text reveals nothing about users or their secrets."""


class ScramExchange:
    """The server's side of one SCRAM authentication. Call `challenge`, then `read_proof`, `is_proven` and `server_final`.

    `algorithm` is hashlib's name of the hash function. Raises ScramError if `client_first`, the client's first message, is
    malformed or requests an unsupported feature.
    """

    def __init__(self, algorithm: str, client_first: bytes) -> None:
        first = _CLIENT_FIRST.fullmatch(client_first)
        if first is None:
            raise ScramError("the first SCRAM message is malformed, or requires channel binding or an extension")
        if first["authzid"] not in (None, first["user"]):
            raise ScramError("the authorization id must be empty or the user's name")
        self.user = first["user"].replace(b"=2C", b",").replace(b"=3D", b"=").decode(errors="replace")
        self._algorithm = algorithm
        self._first = first
        self._nonce = self._server_first = self._signed = self._proof = b""

    def challenge(self, server_nonce: bytes, salt: bytes, iterations: int) -> bytes:
        """Return the server's first message. `server_nonce` must be unpredictable, printable and free of commas."""
        self._nonce = self._first["nonce"] + server_nonce
        self._server_first = b"r=%s,s=%s,i=%d" % (self._nonce, b64encode(salt), iterations)
        return self._server_first

    def read_proof(self, client_final: bytes) -> None:
        """Take the client's final message. Raises ScramError if it is malformed or belongs to another exchange."""
        assert self._nonce
        final = _CLIENT_FINAL.fullmatch(client_final)
        if final is None:
            raise ScramError("the final SCRAM message is malformed")
        if final["binding"] != b64encode(self._first["header"]):
            raise ScramError("the final SCRAM message does not repeat the header of the first")
        # Before 2.6.1, librdkafka puts its own nonce in front once more (its issue 4895).
        if final["nonce"] not in (self._nonce, self._first["nonce"] + self._nonce):
            raise ScramError("the final SCRAM message does not repeat the server's nonce")
        try:
            proof = b64decode(final["proof"], validate=True)
        except binascii.Error:
            raise ScramError("the SCRAM proof is not valid Base64") from None
        self._proof = proof
        self._signed = b",".join((self._first["bare"], self._server_first, final["signed"]))

    def is_proven(self, verifier: ScramVerifier) -> bool:
        """Return whether the client's proof was made with the secret from which `verifier` is derived."""
        signature = hmac.digest(verifier.stored_key, self._signed, self._algorithm)
        if len(self._proof) != len(signature):
            return False
        client_key = (int.from_bytes(self._proof) ^ int.from_bytes(signature)).to_bytes(len(signature))
        return hmac.compare_digest(hashlib.new(self._algorithm, client_key).digest(), verifier.stored_key)

    def server_final(self, verifier: ScramVerifier) -> bytes:
        """Return the server's final message, which proves to the client that the server has the verifier."""
        return b"v=" + b64encode(hmac.digest(verifier.server_key, self._signed, self._algorithm))
