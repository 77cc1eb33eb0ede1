"""A request that either server can be sent, and a reply in the form that is compared."""

import hashlib
import json
import re
from dataclasses import dataclass, field
from urllib.parse import quote, unquote_plus
from xml.etree import ElementTree

# The other headers describe the server or the connection.
MEANINGFUL = re.compile(r"etag|location|last-modified|expires|content-(?!security|type|length).*|x-amz-.*")
REQUEST_IDS = ("x-amz-request-id", "x-amz-id-2")
OF_DOWNLOADS = ("content-type", "content-length", "accept-ranges", "cache-control")
# Each server has its own clock and users, so only the form of these is compared.
TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z|\w{3}, \d\d \w{3} \d{4} \d\d:\d\d:\d\d GMT")
TIMES = re.compile(r"last-modified|x-amz-expiration|x-amz-abort-date|.*(LastModified|CreationDate|Initiated)")
FREE_TEXT = re.compile(r"(.*/)?(Owner|Initiator|Message)")
ENCODED = re.compile(r"(.*/)?(Key|Prefix|Delimiter|StartAfter|(Next)?(Key)?Marker)")


@dataclass(frozen=True)
class Request:
    """`signing` is "header", "url", "url-v2", "expired-url", "wrong-secret", "unknown-key" or "unsigned"."""

    operation: str
    method: str
    bucket: str = ""
    key: str = ""
    query: dict = field(default_factory=dict)
    headers: dict = field(default_factory=dict)
    body: bytes = b""
    signing: str = "header"
    is_host_style: bool = False
    # These are not sent. They hold what the workload knows, so that an allowed difference can be narrow.
    note: str = ""  # about the key, such as "missing"
    expected: dict = field(default_factory=dict)  # fields of the reply

    def __str__(self):
        query = "&".join(f"{name}={value}" if value != "" else name for name, value in self.query.items())
        words = [self.operation, f"/{self.bucket}/{quote(self.key)}{'?' * bool(query)}{query}"]
        words += [f"[{name}: {value}]" for name, value in self.headers.items()]
        if self.body:
            words.append(describe(self.body))
        remarks = filter(None, [self.signing, "host-style" * self.is_host_style, self.note])
        return f"{' '.join(words)} ({', '.join(remarks)})"


def describe(body):
    """A document as it is, and other content by its size and hash."""
    if body.startswith((b"<", b"{")) and len(body) < 2000 and (text := body.decode(errors="surrogateescape")).isprintable():
        return text
    return f"{len(body)} bytes with the MD5 {hashlib.md5(body).hexdigest()}"


def parse_reply(request, status, headers, body):
    """Return the reply's fields: "status" with any error code, headers in lower case, and the paths of XML elements.

    The values of a repeated element are joined in their order, as in {"Contents/Key": "a | b"}.
    """
    if status >= 400:
        return {"status": f"{status} {ElementTree.fromstring(body).findtext('Code')}" if body else str(status)}
    is_download = request.operation in ("GetObject", "HeadObject") and status != 304
    pairs = [("status", str(status))]
    for name, value in [(name.lower(), value) for name, value in headers]:
        if (MEANINGFUL.fullmatch(name) and name not in REQUEST_IDS) or (is_download and name in OF_DOWNLOADS):
            pairs.append((name, value))
    if is_download:
        pairs.append(("body", describe(body)))
    elif body.startswith(b"{"):
        pairs += json_leaves(json.loads(body))
    elif body:
        root = ElementTree.fromstring(body)
        pairs += [("root", name_of(root) + (root.text or "").strip()), *xml_leaves(root)]
    is_encoded = ("EncodingType", "url") in pairs
    fields = {}
    for name, value in pairs:
        decoded = unquote_plus(value) if is_encoded and ENCODED.fullmatch(name) else value
        fields.setdefault(name, []).append(TIME.sub("TIME", value) if TIMES.fullmatch(name) else decoded)
    return {name: " | ".join(values) for name, values in fields.items()}


def name_of(element):
    return element.tag.rpartition("}")[2]


def xml_leaves(parent, prefix=""):
    is_set = name_of(parent) in ("TagSet", "DeleteResult")  # whose order means nothing
    for child in sorted(parent, key=lambda each: each.findtext("{*}Key", "")) if is_set else parent:
        path = prefix + name_of(child)
        if FREE_TEXT.fullmatch(path):
            yield path, "PRESENT"
        elif len(child):
            yield from xml_leaves(child, f"{path}/")
        else:
            yield path, child.text or ""


def json_leaves(value, path="policy"):
    """In a policy, a list of one value means that value."""
    if isinstance(value, dict):
        return [leaf for name, each in value.items() for leaf in json_leaves(each, f"{path}/{name}")]
    if isinstance(value, list):
        return [leaf for each in value for leaf in json_leaves(each, path)]
    return [(path, str(value))]
