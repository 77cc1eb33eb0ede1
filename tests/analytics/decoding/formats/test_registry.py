"""Requests to a registry, its failures, and where credentials go. test_real_peers.py uses a real one."""

import json
import ssl
import time
from uuid import UUID

import pyarrow as pa
import pytest

from loggos.analytics.decoding.formats import FormatError, RegistrySettings
from loggos.client.streams.arrow_batches import SCHEMA_WITH_HEADERS
from loggos.security.certificates import create_authority, issue_certificate
from tests.analytics.decoding.formats.encoding import decoder, framed, record, serving

GUID = UUID(int=5)
ORDER = framed(1, b"\2")
BASIC = "Basic YTpzZWNyZXQ="
OPTIONAL_DATE = {"oneOf": [{"type": "null"}, {"type": "integer", "title": "io.debezium.time.Date"}]}
RESPONSES = {
    "/schemas/ids/1": {"schema": json.dumps(record(id="int"))},
    "/schemas/ids/2": {
        "schema": json.dumps(record(item="shop.Item", id="long")),
        "references": [{"name": "shop.Item", "subject": "item", "version": 1}],
    },
    "/subjects/item/versions/1": {"schema": json.dumps(record("shop.Item", name="string")), "id": 4},
    "/schemas/ids/3": {"schemaType": "JSON", "schema": json.dumps({"properties": {"day": OPTIONAL_DATE}})},
    f"/schemas/guids/{GUID}": {"schemaType": "PROTOBUF", "schema": 'syntax = "proto3"; message A {} message B { int32 b = 1; }'},
}


def own(url, **variables):
    named = {f"LOGGOS_SCHEMA_REGISTRY_{name}": str(value) for name, value in variables.items()}
    return RegistrySettings.from_environment({"LOGGOS_SCHEMA_REGISTRY": url, **named})


def test_each_record_is_read_with_its_own_schema_which_is_fetched_once():
    data = [ORDER, framed(2, b"\6tea\4"), framed(3, b'{"day":1}'), b"{}", framed(9, b"\2")]
    with serving(RESPONSES) as (url, requests):
        batch = decoder(registry=url).values(pa.array(data * 2))
    assert batch.json.to_pylist() == ['{"id":1}', '{"item":{"name":"tea"},"id":2}', '{"day":"1970-01-02"}', "{}", None] * 2
    assert "no schema with the id 9" in batch.errors[4]
    assert len(requests) == 5


def test_schema_ids_in_headers():
    rows = [[("__value_schema_id", b"\1" + GUID.bytes + b"\2\2")], None, [("__value_schema_id", framed(1, b""))]]
    headers = pa.array(rows, SCHEMA_WITH_HEADERS.field("headers").type)
    with serving(RESPONSES) as (url, _):
        records = decoder(registry=url)
        assert records.values(pa.array([b"\x08\7", b"{}", b"\2"]), headers).json.to_pylist() == ['{"b":7}', "{}", '{"id":1}']
        assert records.key(b"\2", [("__key_schema_id", framed(1, b""))]).text == '{"id":1}'


def test_a_wrong_or_stopped_registry_is_an_error_that_hides_the_password():
    with serving(RESPONSES) as (url, _), pytest.raises(FormatError, match="HTTP 404"):
        decoder(registry=f"{url}/wrong").value(ORDER)
    with pytest.raises(FormatError, match="cannot get the schema 1") as raised:
        decoder(RegistrySettings(url.replace("//", "//a:secret@"), {"max.retries": 0})).value(ORDER)
    assert "secret" not in str(raised.value)


def test_credentials_go_only_to_the_readers_own_registry():
    with serving(RESPONSES, BASIC) as (mine, _), serving(RESPONSES, BASIC) as (other, received):
        for stored in (None, f"{mine}/", f"{other},{mine}"):
            assert decoder(own(mine, AUTH="a:secret"), registry=stored).value(ORDER).json == '{"id":1}'
        for settings in (own(mine, AUTH="a:secret"), own("", AUTH="a:secret")):
            with pytest.raises(FormatError, match=r"HTTP 401.*LOGGOS_SCHEMA_REGISTRY_AUTH"):
                decoder(settings, registry=other).value(ORDER)
    assert received == [None, None]


def test_the_console_contacts_only_its_own_registry():
    with serving(RESPONSES) as (url, requests):
        with pytest.raises(FormatError, match="does not contact"):
            decoder(RegistrySettings(follow_stored=False), registry=url).value(ORDER)
        assert not requests
        assert decoder(RegistrySettings(url, follow_stored=False), registry=url).value(ORDER).json == '{"id":1}'


def test_mutual_tls(tmp_path):
    authority = create_authority("test", time.time())
    ca = tmp_path / "ca.pem"
    ca.write_text(authority.certificate)
    pem = tmp_path / "both.pem"
    pem.write_text(issue_certificate(authority, 1, ["127.0.0.1"], time.time()))
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
    tls.load_cert_chain(pem)
    tls.verify_mode = ssl.CERT_REQUIRED
    with serving(RESPONSES, tls=tls) as (url, _):
        assert decoder(own(url, CA=ca, CERT=pem, KEY=pem)).value(ORDER).json == '{"id":1}'
        with pytest.raises(FormatError, match="LOGGOS_SCHEMA_REGISTRY_CA"):
            decoder(RegistrySettings(url, {"max.retries": 0})).value(ORDER)
