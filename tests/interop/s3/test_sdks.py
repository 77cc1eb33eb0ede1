"""The AWS SDKs for JavaScript, Go and Java with their default settings.

Each program in sdks/ creates the bucket, takes these steps, and reports in lines of tab-separated fields:

1. It uploads each file of `in` to `put/`, copies it to `copy/`, and downloads the copy to `out`. It presigns a GET and a PUT.
2. It uploads the file `large` in one request and with the transfer manager, and downloads all of it and a range.
3. It lists the copies in pages of two, and deletes them in one request.
4. It presigns a part and, except in Java, whose SDK cannot, a form.
5. It tags an object, and reads the tag.
"""

import json
import random
import shutil
import subprocess
from collections import defaultdict
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from urllib3 import encode_multipart_formdata

from tests.interop import maven
from tests.interop.s3.kit import ODD_NAMES, digests
from tests.skip_ledger import has_java_compiler

pytestmark = [pytest.mark.process, pytest.mark.interop]
SOURCES = Path(__file__).with_name("sdks")


@pytest.fixture(scope="module")
def javascript(tmp_path_factory):
    if not shutil.which("npm"):
        pytest.skip("no npm, so no AWS SDK for JavaScript")
    folder = shutil.copytree(SOURCES, tmp_path_factory.mktemp("javascript"), dirs_exist_ok=True)
    subprocess.run(["npm", "install", "--ignore-scripts", "--no-audit", "--no-update-notifier"], cwd=folder, check=True)

    def run(user):
        if "AWS_CA_BUNDLE" in user.variables:
            user.variables["NODE_EXTRA_CA_CERTS"] = user.ca_file
        return user.run("node", folder / "main.mjs")

    return run


@pytest.fixture(scope="module")
def go(tmp_path_factory):
    if not shutil.which("go"):
        pytest.skip("no go, so no AWS SDK for Go")
    program = tmp_path_factory.mktemp("go") / "main"
    subprocess.run(["go", "build", "-buildvcs=false", "-o", program], cwd=SOURCES, check=True)
    return lambda user: user.run(program)


@pytest.fixture(scope="module")
def java(tmp_path_factory):
    if not has_java_compiler():
        pytest.skip("no java compiler")
    if not (libraries := maven.class_path(maven.AWS_SDK)):
        pytest.skip("Maven cannot fetch the AWS SDK for Java")
    classes = tmp_path_factory.mktemp("java")
    subprocess.run(["javac", "-cp", libraries, "-d", classes, SOURCES / "Main.java"], check=True)

    def run(user):
        (user.folder / "hosts").write_text(f"127.0.0.1 localhost {user.bucket}.localhost\n")  # not every system resolves it
        options = ["-Djdk.net.hosts.file=hosts", f"-Duser.home={user.folder}"]
        if "AWS_CA_BUNDLE" in user.variables:
            user.run(
                "keytool", "-importcert", "-noprompt", "-file", user.ca_file, "-keystore", "ca.p12", "-storepass", "changeit"
            )
            options += ["-Djavax.net.ssl.trustStore=ca.p12", "-Djavax.net.ssl.trustStorePassword=changeit"]
        return user.run("java", *options, "-cp", f"{classes}:{libraries}", "Main")

    return run


def use_links(user, reports):
    """Use what the program presigned, as a browser would. Return the objects that this should have stored."""
    assert {name: user.request("GET", url)[1] for name, url in reports["get"]} == ODD_NAMES
    for name, url in reports["put"]:
        user.request("PUT", url, ODD_NAMES[name])
    stored = {f"signed/{name}": content for name, content in ODD_NAMES.items()} | {"part": b"the only part"}
    ((upload, url),) = reports["part"]
    headers, _ = user.request("PUT", url, stored["part"])
    parts = {"Parts": [{"PartNumber": 1, "ETag": headers["ETag"]}]}
    with user.boto3() as s3:
        s3.complete_multipart_upload(Bucket=user.bucket, Key="part", UploadId=upload, MultipartUpload=parts)
    for fields, url in reports["post"]:
        stored["posted"] = b"from a form"
        body, content_type = encode_multipart_formdata(json.loads(fields) | {"file": ("a.txt", stored["posted"])})
        user.request("POST", url, body, {"Content-Type": content_type}, status=204)
    return stored


@pytest.mark.parametrize("sdk", ["javascript", *(pytest.param(sdk, marks=pytest.mark.full) for sdk in ("go", "java"))])
def test_an_sdk(user, sdk, request):
    # With a host name, the SDKs put the bucket into the host. A node's certificate does not cover such names.
    endpoint = user.variables["AWS_ENDPOINT_URL"] = user.endpoint.replace("http://127.0.0.1", "http://localhost")
    large = random.Random(1).randbytes(17 << 20)  # Go's transfer manager uses parts from 16 MiB
    user.write_tree("in", ODD_NAMES)
    (user.folder / "large").write_bytes(large)
    (user.folder / "out").mkdir()
    reports = defaultdict(list)
    for line in request.getfixturevalue(sdk)(user).decode().splitlines():
        kind, *fields = line.split("\t")
        reports[kind].append(fields)

    assert user.files("out") == digests(ODD_NAMES | {"large": large, "range": large[5_000_000:9_000_000]})
    copies = sorted(f"copy/{name}" for name in ODD_NAMES)
    assert reports["page"] == [copies[at : at + 2] for at in range(0, len(copies), 2)]
    assert reports["tag"] == [["a b", "c+d=e"]]
    assert bool(reports["post"]) == (sdk != "java")
    host = f"{user.bucket}.localhost" if "localhost" in endpoint else "127.0.0.1"
    assert {urlsplit(url).hostname for _, url in reports["get"]} == {host}
    stored = use_links(user, reports) | {f"put/{name}": content for name, content in ODD_NAMES.items()}
    assert user.objects() == digests(stored | {"whole": large, "large": large})
    with user.boto3() as s3:
        assert "-" in s3.head_object(Bucket=user.bucket, Key="large")["ETag"], "the transfer manager used no parts"
