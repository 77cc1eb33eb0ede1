"""Parses and checks AWS signatures: versions 4 and 2 in headers, URLs and forms, and version 4 in chunks.

Parsing checks all that needs no secret: the syntax, the time, and that every x-amz-* header is signed. Any region is accepted.
Text from a request's head is Latin-1, so that it encodes to the bytes that the client signed. No error quotes a signature.
"""

from __future__ import annotations

import base64
import hmac
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import lru_cache
from hashlib import sha256
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from loggos.files.s3.errors import S3Error

ALGORITHM: Final = "AWS4-HMAC-SHA256"
UNSIGNED_PAYLOAD: Final = "UNSIGNED-PAYLOAD"
PAYLOAD_HASH: Final = "x-amz-content-sha256"
SESSION_TOKEN: Final = "x-amz-security-token"
CLOCK_SKEW_S_MAX: Final = 15 * 60  # This and the next are S3's limits.
URL_LIFETIME_S_MAX: Final = 7 * 86_400
_V4_FORM: Final = ("x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature")
_V4_URL: Final = (*_V4_FORM, "x-amz-signedheaders", "x-amz-expires")
_V2_FORM: Final = ("awsaccesskeyid", "signature")
_V2_URL: Final = (*_V2_FORM, "expires")
V2_SIGNED_PARAMETERS: Final = re.compile(
    "accelerate|acl|analytics|cors|delete|inventory|lifecycle|location|logging|metrics|notification|object-lock|partNumber|policy"
    "|replication|requestPayment|response-.*|restore|select|select-type|tagging|torrent|uploadId|uploads|versionId|versioning"
    "|versions|website",
    re.IGNORECASE,
)
_CREDENTIAL: Final = re.compile(r"([^/]+)/([0-9]{8}/[!-.0-~]{0,64}/s3/aws4_request)")
_TIMESTAMP: Final = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_SECONDS: Final = re.compile(r"-?[0-9]{1,18}")
_BLANKS: Final = re.compile(r"[ \t]+")
_EMPTY_HASH: Final = sha256().hexdigest()

_Query = list[tuple[str, str]]


class Signature(NamedTuple):
    """A signature `value` that has not been verified. It is right if it signs any of `texts`. Version 2 has no `scope`.

    `fields` holds the request's x-amz-* headers, parameters or form fields, by lower-case name.
    """

    key_id: str
    value: str
    texts: tuple[bytes, ...]
    fields: Mapping[str, str]
    is_presigned: bool
    scope: str = ""
    timestamp: str = ""

    def matches(self, secret: str) -> bool:
        """Return whether the signature was made with this secret."""
        for text in self.texts:
            if self.scope:
                expected = hmac.digest(_signing_key(secret, self.scope), text, "sha256").hex().encode()
            else:
                expected = base64.b64encode(hmac.digest(secret.encode(), text, "sha1"))
            if hmac.compare_digest(expected, self.value.encode(errors="replace")):
                return True
        return False


class ChunkSignatures:
    """Checks the signatures in an aws-chunked body. Each covers the one before it, and the first covers the request's."""

    def __init__(self, seed: Signature, secret: str) -> None:
        self._seed = seed
        self._secret = secret
        self._previous = seed.value

    def check_chunk(self, data_hash: str, signature: str) -> None:
        """Raise S3Error unless `signature` is that of the next chunk, whose data has this hexadecimal SHA-256."""
        self._check("PAYLOAD", f"{_EMPTY_HASH}\n{data_hash}", signature)

    def check_trailer(self, trailer: bytes, signature: str) -> None:
        """Raise S3Error unless `signature` is that of the trailer: lines of "name:value", each ended by a line feed."""
        self._check("TRAILER", sha256(trailer).hexdigest(), signature)

    def _check(self, kind: str, hashes: str, signature: str) -> None:
        text = f"{ALGORITHM}-{kind}\n{self._seed.timestamp}\n{self._seed.scope}\n{self._previous}\n{hashes}"
        if not self._seed._replace(value=signature, texts=(text.encode(),)).matches(self._secret):
            raise S3Error(403, "SignatureDoesNotMatch", "A signature within the body is wrong; the upload was discarded")
        self._previous = signature


class NotSignedError(S3Error):
    """The rejection of a request without any signature, which can be served only if it asks for something public."""

    def __init__(self) -> None:
        advice = "sign it with the settings from `loggos client-config boto3`, or see docs/reference/s3.md"
        super().__init__(403, "AccessDenied", f"The request is not signed, and what it asks for is not public: {advice}")


def access_denied(reason: str, **details: str) -> S3Error:
    """Return S3's error for a request that is not allowed."""
    return S3Error(403, "AccessDenied", reason, **details)


def parse_request(method: str, target: str, headers: Mapping[str, str], now_s: float, host_bucket: str = "") -> Signature:
    """Return the signature in a request's headers or URL. Raises S3Error if it is missing, malformed or out of date.

    `host_bucket` is the bucket that the host name names. Version 2 signs it as the start of the path.
    """
    path, _, text = target.partition("?")
    parts = [part.partition("=") for part in text.replace("+", " ").split("&") if part]
    query = [(unquote(name, "latin-1"), unquote(value, "latin-1")) for name, _, value in parts]
    parameters = {name.lower(): value for name, value in query}
    is_v4_url = "x-amz-algorithm" in parameters or "x-amz-signature" in parameters
    is_v2_url = "awsaccesskeyid" in parameters
    if is_v4_url + is_v2_url + ("authorization" in headers) > 1:
        raise S3Error(400, "InvalidArgument", "The request has several signatures: sign either its headers or its URL")
    if is_v4_url:
        return _parse_v4_url(method, path, query, parameters, headers, now_s)
    if is_v2_url or headers.get("authorization", "").startswith("AWS "):
        return _parse_v2(method, f"/{host_bucket}{path}" if host_bucket else path, query, parameters, headers, now_s)
    if not headers.get("authorization"):
        raise NotSignedError
    signature = _parse_v4_header(method, path, query, headers, now_s)
    return signature._replace(fields={**parameters, **headers}) if parameters else signature


def parse_form(fields: Mapping[str, str]) -> Signature:
    """Return the signature of a POST form's policy. Raises S3Error if it is missing or malformed."""
    if not any(name in fields for name in ("policy", *_V4_FORM, *_V2_FORM)):
        raise access_denied("The form is not signed: use the fields of a presigned POST")
    code = "InvalidArgument"
    if "x-amz-credential" not in fields:
        policy, key_id, value = _required(fields, ("policy", *_V2_FORM), 400, code)
        return Signature(key_id, value, (policy.encode(errors="replace"),), fields, True)
    policy, algorithm, credential, timestamp, value = _required(fields, ("policy", *_V4_FORM), 400, code)
    key_id, scope = _parse_credential(algorithm, credential, timestamp, code)
    return Signature(key_id, value, (policy.encode(errors="replace"),), fields, True, scope)


def _required(fields: Mapping[str, str], names: tuple[str, ...], status: int, code: str) -> list[str]:
    try:
        return [fields[name] for name in names]
    except KeyError as missing:
        raise S3Error(status, code, f"The signature lacks {missing}: it needs {', '.join(names)}") from None


def _check_not_expired(expires_s: float, now_s: float) -> None:
    if now_s >= expires_s:
        raise access_denied("Request has expired: ask for another presigned URL")


def _current_timestamp(headers: Mapping[str, str], now_s: float) -> str:
    timestamp, signed_s = _parse_time(headers.get("x-amz-date", headers.get("date", "")))
    if signed_s < 0:
        raise access_denied("The request's time is before 1970: set the client's clock")
    if abs(now_s - signed_s) > CLOCK_SKEW_S_MAX:
        reason = f"The request's time differs from this node's by {abs(now_s - signed_s):.0f} s: synchronise the clocks"
        server_time = f"{datetime.fromtimestamp(now_s, UTC):%Y-%m-%dT%H:%M:%SZ}"
        raise S3Error(403, "RequestTimeTooSkewed", reason, RequestTime=timestamp, ServerTime=server_time)
    return timestamp


# --- version 4 ------------------------------------------------------------------------------------------------------------------


def _parse_v4_header(method: str, path: str, query: _Query, headers: Mapping[str, str], now_s: float) -> Signature:
    algorithm, _, rest = headers["authorization"].partition(" ")
    if algorithm != ALGORITHM:  # Clients look for S3's wording.
        reason = f"The authorization mechanism you have provided is not supported. Please use {ALGORITHM}."
        raise S3Error(400, "InvalidRequest", reason)
    code = "AuthorizationHeaderMalformed"
    parts = dict([part.strip().partition("=")[::2] for part in rest.split(",")])
    credential, names, value = _required(parts, ("Credential", "SignedHeaders", "Signature"), 400, code)
    timestamp = _current_timestamp(headers, now_s)
    key_id, scope = _parse_credential(algorithm, credential, timestamp, code)
    if PAYLOAD_HASH not in headers:
        raise S3Error(400, "InvalidRequest", f"The header {PAYLOAD_HASH} is missing: send the body's hash or {UNSIGNED_PAYLOAD}")
    tail = f"{_canonical_headers(headers, names)}\n{headers[PAYLOAD_HASH]}"
    return Signature(key_id, value, _texts(timestamp, scope, method, path, query, tail), headers, False, scope, timestamp)


def _parse_v4_url(
    method: str, path: str, query: _Query, parameters: Mapping[str, str], headers: Mapping[str, str], now_s: float
) -> Signature:
    code = "AuthorizationQueryParametersError"
    algorithm, credential, date, value, names, lifetime = _required(parameters, _V4_URL, 400, code)
    timestamp, signed_s = _parse_time(date)
    key_id, scope = _parse_credential(algorithm, credential, timestamp, code)
    if not _SECONDS.fullmatch(lifetime) or int(lifetime) > URL_LIFETIME_S_MAX:
        raise S3Error(400, code, f"X-Amz-Expires must be a number of seconds, at most {URL_LIFETIME_S_MAX}")
    if signed_s - now_s > CLOCK_SKEW_S_MAX:
        raise access_denied("Request is not valid yet: synchronise the clocks of the signer and this node")
    _check_not_expired(signed_s + int(lifetime), now_s)
    fields = {**headers, **parameters}
    tail = f"{_canonical_headers(headers, names)}\n{fields.get(PAYLOAD_HASH, UNSIGNED_PAYLOAD)}"
    signed = [pair for pair in query if pair[0].lower() != "x-amz-signature"]
    return Signature(key_id, value, _texts(timestamp, scope, method, path, signed, tail), fields, True, scope, timestamp)


def _parse_time(text: str) -> tuple[str, float]:
    """Return the time of an x-amz-date or Date header in the form that is signed, and in seconds since 1970."""
    try:
        if _TIMESTAMP.fullmatch(text):
            return text, datetime.fromisoformat(text).timestamp()
        time = parsedate_to_datetime(text)
        time = time.astimezone(UTC) if time.tzinfo else time.replace(tzinfo=UTC)
    except (ValueError, OverflowError):
        raise access_denied("The request has no valid time: send x-amz-date, like 20130524T000000Z") from None
    return f"{time:%Y%m%dT%H%M%SZ}", time.timestamp()


def _parse_credential(algorithm: str, credential: str, timestamp: str, code: str) -> tuple[str, str]:
    """Return the key id and the scope."""
    match = _CREDENTIAL.fullmatch(credential)
    if algorithm != ALGORITHM:
        raise S3Error(400, code, f"The signature's algorithm is not supported: use {ALGORITHM}")
    if match is None or match[2][:8] != timestamp[:8]:
        raise S3Error(400, code, "The credential is malformed: write KEY/YYYYMMDD/REGION/s3/aws4_request with the request's date")
    return match[1], match[2]


def _canonical_headers(headers: Mapping[str, str], names: str) -> str:
    signed = dict.fromkeys(names.split(";"))
    # The payload's hash is signed in a line of its own.
    required = ["host", *[name for name in headers if name[:6] == "x-amz-" and name != PAYLOAD_HASH]]
    if unsigned := ", ".join([name for name in required if name not in signed]):
        raise access_denied(f"These headers are not signed: {unsigned}. Sign them, or leave them out", HeadersNotSigned=unsigned)
    lines = "".join([f"{name}:{headers.get(name, '')}\n" for name in signed])
    return (_BLANKS.sub(" ", lines) if "  " in lines or "\t" in lines else lines) + f"\n{names}"


def _texts(timestamp: str, scope: str, method: str, path: str, query: _Query, tail: str) -> tuple[bytes, ...]:
    """Return the strings to sign. Some clients sign the path as they send it, and others in its canonical encoding."""
    pairs = sorted([(quote(name, "", "latin-1"), quote(value, "", "latin-1")) for name, value in query])
    rest = "&".join(map("=".join, pairs)) + f"\n{tail}"
    digests = [sha256(f"{method}\n{spelling}\n{rest}".encode("latin-1")).hexdigest() for spelling in _spellings(path)]
    return tuple([f"{ALGORITHM}\n{timestamp}\n{scope}\n{digest}".encode() for digest in digests])


def _spellings(path: str) -> list[str]:
    canonical = quote(unquote(path, "latin-1"), "/", "latin-1")
    return [path] if canonical == path else [path, canonical]


@lru_cache(1024)
def _signing_key(secret: str, scope: str) -> bytes:
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key


# --- version 2 ------------------------------------------------------------------------------------------------------------------


def _parse_v2(
    method: str, path: str, query: _Query, parameters: Mapping[str, str], headers: Mapping[str, str], now_s: float
) -> Signature:
    if is_presigned := "authorization" not in headers:
        key_id, value, time = _required(parameters, _V2_URL, 403, "AccessDenied")
        _check_not_expired(int(time) if _SECONDS.fullmatch(time) else 0, now_s)
        if "ownershipcontrols" in parameters:  # Added to a URL that creates or deletes a bucket, it would enable public ACLs.
            raise access_denied("A URL of Signature Version 2 does not sign ?ownershipControls: use version 4")
    else:
        key_id, _, value = headers["authorization"].removeprefix("AWS ").rpartition(":")
        if not key_id:
            raise S3Error(400, "InvalidArgument", "The Authorization header is invalid: write AWS KEY:SIGNATURE")
        _current_timestamp(headers, now_s)
        time = "" if "x-amz-date" in headers else headers["date"]
    # Signers repeat headers in the query. The copies must agree, or the one that is not verified could take effect.
    fields = {name: headers.get(name, "") for name in ("content-md5", "content-type")}
    for name, text in (*headers.items(), *[(name.lower(), text.strip(" \t")) for name, text in query]):
        is_signed = name.startswith("x-amz-") or name in fields
        if is_signed and (fields.setdefault(name, text) != text or "\n" in name + text or ":" in name):
            raise S3Error(403, "SignatureDoesNotMatch", f"The request's {name!r} is not the one that was signed: send that one")
    lines = [method, fields["content-md5"], fields["content-type"], time]
    lines += [f"{name}:{text}" for name, text in sorted(fields.items()) if name.startswith("x-amz-")]
    signed = sorted([pair for pair in query if V2_SIGNED_PARAMETERS.fullmatch(pair[0])], key=lambda pair: pair[0])
    signed_query = "&".join([f"{name}={text}" if text else name for name, text in signed])
    resource = f"?{signed_query}" if signed else ""
    spellings = _spellings(path)
    if path.count("/") == 1:  # a bucket is signed with a final slash
        spellings = [*spellings, f"{path}/"]
    texts = ["\n".join([*lines, spelling + resource]).encode("latin-1") for spelling in spellings]
    return Signature(key_id, value, tuple(texts), fields, is_presigned)
