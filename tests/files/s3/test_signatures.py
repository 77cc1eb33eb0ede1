"""Signatures, against botocore's signers and the examples in S3's documentation."""

import time
from hashlib import sha256
from urllib.parse import quote

import pytest
from botocore import auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from hypothesis import given
from hypothesis import strategies as st

from loggos.files.http import HttpRequest
from loggos.files.s3.errors import S3Error
from loggos.files.s3.signatures import ChunkSignatures, Signature, parse_form, parse_request

ORIGIN = "http://127.0.0.1:9870"
CREDENTIALS = Credentials("KEY", "secret", "loggos-lock:7:/a%20b")
SIGNERS = {
    "header": auth.S3SigV4Auth(CREDENTIALS, "s3", "eu-nowhere-9"),
    "url": auth.S3SigV4QueryAuth(CREDENTIALS, "s3", "auto", expires=7200),
    "v2 header": auth.HmacV1Auth(CREDENTIALS),
    "v2": auth.HmacV1QueryAuth(CREDENTIALS, expires=7200),
}
each_signer = pytest.mark.parametrize("signer", SIGNERS)


def signed(signer, target="/b/key?partNumber=1", headers=(("x-amz-meta-a", "one"),)):
    """Return the head of a signed request."""
    request = AWSRequest("PUT", ORIGIN + target)
    for name, value in headers:
        request.headers[name] = value
    SIGNERS[signer].add_auth(request)
    lines = [f"{name}: {value}" for name, value in request.headers.items()]
    return "\r\n".join([f"PUT {request.url.removeprefix(ORIGIN)} HTTP/1.1", "Host: 127.0.0.1:9870", *lines])


def verdict(head, later_s=0, secret="secret"):
    request = HttpRequest(None, head.encode())
    try:
        signature = parse_request(request.method, request.target, request.headers, time.time() + later_s)
    except S3Error as error:
        return error.code
    return "ok" if signature.matches(secret) else "SignatureDoesNotMatch"


@each_signer
@pytest.mark.parametrize("text", ["a b+c", "100%25 %", "é/à/日本/😀", "a//b/../c/", "?x=1&y#z", "~!*'();:@$,[]\\\"<>"])
def test_awkward_keys_parameters_and_headers(signer, text):
    value = quote(text, "")
    target = f"/b/{quote(text)}?uploads&response-content-type={value}&a-b=&a={value}&Z=1"
    head = signed(signer, target, [("X-Amz-Meta-A", f"{text}  \t x"), ("x-amz-meta-a-b", ""), ("Content-Type", "a/b;  c=d")])
    assert verdict(head) == "ok"
    assert verdict(head, secret="other") == "SignatureDoesNotMatch"


@each_signer
def test_a_path_may_arrive_in_another_encoding(signer):
    assert verdict(signed(signer, "/b/a%3Db~").replace("a%3Db~", "a=b%7e")) == "ok"


@each_signer
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("PUT", "GET"),
        ("/key", "/key/"),
        ("partNumber=1", "partNumber=2"),
        ("?", "?partNumber=2&"),
        ("?", "?uploads&"),
        ("?", "?x-amz-meta-a=two&"),
        ("?", "?content-type=text/html&"),
        (": one", ": two"),
        ("loggos-lock", "loggos-luck"),
        ("Host:", "x-amz-copy-source: /b/other\r\nHost:"),
    ],
)
def test_a_changed_request_is_rejected(signer, before, after):
    assert verdict(signed(signer).replace(before, after)) in ("SignatureDoesNotMatch", "AccessDenied")


@each_signer
def test_a_signed_digest_cannot_be_left_out(signer):
    head = signed(signer, headers=[("Content-MD5", "abc")])
    assert (verdict(head), verdict(head.replace("\r\nContent-MD5: abc", ""))) == ("ok", "SignatureDoesNotMatch")


def test_clock_skew_and_expiry():
    skewed = "RequestTimeTooSkewed"
    assert [verdict(signed("header"), s) for s in (-1600, -200, 200, 901)] == [skewed, "ok", "ok", skewed]
    assert [verdict(signed("url"), s) for s in (-1600, -200, 6000, 7201)] == ["AccessDenied", "ok", "ok", "AccessDenied"]
    assert [verdict(signed("v2"), s) for s in (6000, 7201)] == ["ok", "AccessDenied"]
    assert verdict(signed("header", headers=[("Date", "replaced by the signer")])) == "ok"


@pytest.mark.parametrize(
    ("signer", "before", "after", "code"),
    [
        ("header", "Authorization", "Other", "AccessDenied"),
        ("header", "AWS4-HMAC-SHA256", "AWS3", "InvalidRequest"),
        ("v2 header", "KEY:", "KEY", "InvalidArgument"),
        ("v2 header", "Date:", "Day:", "AccessDenied"),
        ("v2 header", "Date:", "x-amz-date: 20100101T000000Z\r\nDate:", "RequestTimeTooSkewed"),
        ("header", "X-Amz-Content-SHA256", "Other", "InvalidRequest"),
        ("header", "/s3/", "/sts/", "AuthorizationHeaderMalformed"),
        ("header", "KEY/2", "KEY/1", "AuthorizationHeaderMalformed"),
        ("header", "=host;", "=", "AccessDenied"),
        ("header", "Date: 2", "Date: ", "AccessDenied"),
        ("header", "?", "?AWSAccessKeyId=x&", "InvalidArgument"),
        ("url", "Expires=7200", "Expires=604801", "AuthorizationQueryParametersError"),
        ("url", "X-Amz-Date", "Other", "AuthorizationQueryParametersError"),
        ("v2", "Expires=", "Expires=x", "AccessDenied"),
    ],
)
def test_malformed_signatures(signer, before, after, code):
    assert verdict(signed(signer).replace(before, after)) == code


@given(st.sampled_from(list(SIGNERS)), st.integers(0, 30), st.sampled_from(["é", "%ff", "%00", "9" * 5000, "/", "&", ",", "-"]))
def test_damage_raises_only_s3_errors(signer, at, damage):
    parts = signed(signer).split("=")
    at = 1 + at % (len(parts) - 1)
    parts[at] = damage + parts[at]
    verdict("=".join(parts))


@pytest.mark.parametrize("signer", [auth.HmacV1PostAuth(CREDENTIALS), auth.S3SigV4PostAuth(CREDENTIALS, "s3", "us-east-1")])
def test_forms(signer):
    request = AWSRequest("POST", f"{ORIGIN}/b")
    signer.add_auth(request)
    fields = {name.lower(): value for name, value in request.context["s3-presign-post-fields"].items()}
    assert parse_form(fields).key_id == "KEY"
    assert parse_form(fields).matches("secret")
    assert not parse_form({**fields, "policy": "e30="}).matches("secret")
    for missing in fields.keys() - {"x-amz-security-token"}:
        with pytest.raises(S3Error, match="lacks"):
            parse_form({name: value for name, value in fields.items() if name != missing})


def test_the_chunks_and_trailer_of_the_documented_example():
    value = "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e"
    seed = Signature("", value, (), {}, False, "20130524/us-east-1/s3/aws4_request", "20130524T000000Z")
    chain = ChunkSignatures(seed, "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY")
    for size, signature in (
        (65536, "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2"),
        (1024, "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7"),
        (0, "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992"),
    ):
        chain.check_chunk(sha256(b"a" * size).hexdigest(), signature)
        with pytest.raises(S3Error):  # a repeated chunk
            chain.check_chunk(sha256(b"a" * size).hexdigest(), signature)
    signature = "d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435"
    with pytest.raises(S3Error):
        chain.check_trailer(b"x-amz-checksum-crc32c:AAAAAA==\n", signature)
    chain.check_trailer(b"x-amz-checksum-crc32c:sOO8/Q==\n", signature)
