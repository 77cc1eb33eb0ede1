"""The S3 fixtures in a user's suite, whose clients exist before any fixture does. The suite can reach only 127.0.0.1."""

import pytest

from tests.testing.test_plugin import run

pytestmark = pytest.mark.process

OFFLINE = """
import os, sys

def only_loopback(event, arguments):
    if event in ("socket.getaddrinfo", "socket.gethostbyname"):
        host = arguments[0]
    elif event in ("socket.connect", "socket.sendto") and isinstance(arguments[1], tuple):
        host = arguments[1][0]
    else:
        return
    if host != "127.0.0.1":
        raise SystemExit(f"blocked {host}")

sys.addaudithook(only_loopback)
for name in list(os.environ):
    if name.startswith("AWS_") or name.lower().endswith("_proxy"):
        del os.environ[name]
os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE="config", AWS_SHARED_CREDENTIALS_FILE=os.devnull)
"""
PROFILES = """
[profile base]
aws_access_key_id = testing
aws_secret_access_key = testing
[profile role]
role_arn = arn:aws:iam::123456789012:role/deploy
source_profile = base
"""
CLIENTS = """
import functools, gc, io, types
import boto3, pytest, requests, s3fs
from botocore.awsrequest import AWSResponse
from botocore.config import Config
from loggos.testing import ClusterFailure, start_cluster

KEY = dict(aws_access_key_id="AKIA" + "A" * 16, aws_secret_access_key="made-up", aws_session_token="made-up")
CLIENTS = [
    boto3.client("s3"),
    boto3.resource("s3", "eu-central-1", **KEY).meta.client,
    boto3.Session(profile_name="role").client("s3"),
    boto3.client("s3", "cn-north-1", endpoint_url="https://s3.cn-north-1.amazonaws.com.cn"),
    boto3.client("s3", "us-west-2", config=Config(use_fips_endpoint=True, use_dualstack_endpoint=True)),
    boto3.client("s3", config=Config(s3={"use_accelerate_endpoint": True, "addressing_style": "virtual"})),
]
SIGNED = boto3.client("s3", **KEY)
QUEUES = boto3.client("sqs", "eu-west-1", **KEY)
FILES = s3fs.S3FileSystem()
FILES.connect()
cached = functools.cache(lambda: boto3.client("s3"))
gc.freeze()

@pytest.mark.parametrize("turn", ["first", "second"])
def test_clients_use_the_test_s_cluster(s3_endpoint_url, turn):
    assert FILES.ls("") == []
    boto3.client("s3", endpoint_url=s3_endpoint_url).create_bucket(Bucket="pics")
    for number, s3 in enumerate([*CLIENTS, cached()]):
        s3.upload_fileobj(io.BytesIO(b"hello"), "pics", f"{turn}{number}")
        assert requests.get(s3.generate_presigned_url("get_object", {"Bucket": "pics", "Key": f"{turn}{number}"})).text == "hello"
        form = s3.generate_presigned_post("pics", "form")
        assert requests.post(form["url"], form["fields"], files={"file": b"x"}).status_code == 204
    assert f"pics/{turn}0" in FILES.ls("pics")

def test_an_own_endpoint_is_kept(s3_endpoint_url):
    with start_cluster(files=True) as other:
        boto3.client("s3", endpoint_url=other.s3[0]).create_bucket(Bucket="elsewhere")
    assert SIGNED.list_buckets()["Buckets"] == []

def test_other_services_are_refused_unless_mocked(s3_endpoint_url):
    for client in QUEUES, boto3.client("sqs"):
        with pytest.raises(ClusterFailure, match="did not send ListQueues .* mock sqs"):
            client.list_queues()
    body = types.SimpleNamespace(stream=lambda: [b'{"QueueUrls": ["mocked"]}'])
    QUEUES.meta.events.register("before-send", lambda **_: AWSResponse("", 200, {}, body))
    assert QUEUES.list_queues()["QueueUrls"] == ["mocked"]

@pytest.fixture
def careless():
    with pytest.raises(ClusterFailure, match="depend on the S3 fixture"):
        SIGNED.create_bucket(Bucket="pics")
    yield
    with pytest.raises(ClusterFailure, match="depend on the S3 fixture"):
        SIGNED.delete_bucket(Bucket="pics")

def test_fixtures_around_the_s3_fixture_are_refused(careless, s3_endpoint_url):
    pass

def test_other_tests_are_left_alone():
    assert SIGNED.generate_presigned_url("list_buckets").startswith("https://s3.amazonaws.com/")
"""
MIXED = """
import os, sys, types
import boto3, pytest
from loggos.testing import s3_fixture

S3 = boto3.client("s3")
wide = s3_fixture("module")
narrow = s3_fixture("class")

for_the_whole_run = pytest.fixture(scope="session", autouse=True)  # This suite has its own process.

@for_the_whole_run
def restored():
    yield
    assert os.environ["AWS_CONFIG_FILE"] == "config" and "AWS_ENDPOINT_URL" not in os.environ

def leads_to(url):
    return os.environ["AWS_ENDPOINT_URL"] == url and S3.generate_presigned_url("list_buckets").startswith(url)

class TestTheWiderStartsLater:
    def test_narrow(self, narrow):
        assert leads_to(narrow)
    def test_both(self, narrow, wide):
        assert leads_to(narrow)
    def test_wide(self, wide):
        assert leads_to(wide)
    def test_own(self, wide, s3_endpoint_url):
        assert leads_to(s3_endpoint_url)
    def test_narrow_again(self, narrow):
        assert leads_to(narrow)

def test_the_wider_remains(wide):
    assert leads_to(wide)

@pytest.fixture
def moto(monkeypatch):
    models = types.SimpleNamespace(botocore_stubber=types.SimpleNamespace(enabled=True))
    monkeypatch.setitem(sys.modules, "moto.core.models", models)

def test_moto_alone_gets_the_urls_that_it_mocks(moto):
    assert ".amazonaws.com/" in boto3.client("s3").generate_presigned_url("list_buckets")
    assert ".amazonaws.com/" in boto3.client("sqs").generate_presigned_url("list_queues")

def test_a_requested_fixture_precedes_moto(moto, wide):
    assert leads_to(wide)

def test_so_does_one_that_is_requested_late(moto, request):
    assert leads_to(request.getfixturevalue("s3_endpoint_url"))
"""
WIDE = """
import pytest

@pytest.fixture(scope="module")
def application(s3_endpoint_url, webhdfs_url, kafka_bootstrap_servers):
    pass

def test_it(application):
    pass
"""


@pytest.fixture
def project(tmp_path):
    (tmp_path / "conftest.py").write_text(OFFLINE)
    (tmp_path / "config").write_text(PROFILES)
    return tmp_path


def test_clients_that_were_created_at_import_never_reach_amazon(project):
    assert "6 passed" in run(project, CLIENTS)


def test_each_test_gets_the_narrowest_s3_fixture_that_it_requests(project):
    assert "9 passed" in run(project, MIXED)


def test_options_widen_the_scopes_and_the_error_names_them(project):
    with pytest.raises(AssertionError, match="set the pytest option loggos_files_scope"):
        run(project, WIDE)
    assert "1 passed" in run(project, WIDE, "-o", "loggos_files_scope=session", "-o", "loggos_kafka_scope=module")


def test_a_suite_without_the_fixtures_does_not_load_their_code(project):
    text = "import sys\ndef test_it():\n    assert not {'botocore', 'loggos.testing.aws', 'loggos.fleet'} & set(sys.modules)"
    assert "1 passed" in run(project, text)
