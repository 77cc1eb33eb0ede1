"""`apply` with images from a real registry on loopback, and what it says about nodes that cannot run them."""

import json
import subprocess
import sys
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from loggos.base.errors import InputError
from loggos.deployment.artifacts.endpoints import ImageHost, ImageTargets
from loggos.deployment.artifacts.image_sources import check_hosts
from loggos.deployment.artifacts.uploads import upload_sources
from loggos.fleet.fleet_file.reader import read_fleet_file
from loggos.fleet.images.registry import parse_reference, pin, read_configuration
from loggos.fleet.runner.interface import ContainerSupport
from tests.fleet.image_archives import busybox_layer, digest_of, docker_members, entry, oci_members, write_archive
from tests.fleet.nginx_image import has_registry, push, registry
from tests.fleet.runner.harness import may_run_containers
from tests.reserved_ports import free_ports

needs_runc = pytest.mark.skipif(not may_run_containers(), reason="cannot run containers with runc")
DIGEST = "sha256:" + "a" * 64


def web_archive(folder, page):
    settings = {"Cmd": ["httpd", "-f", "-h", "/srv", "-p", "127.0.0.1:80"], "ExposedPorts": {"80/tcp": {}}, "StopSignal": "KILL"}
    return write_archive(folder / "web.tar", docker_members([busybox_layer(), [entry("srv/index.html", page)]], **settings))


def fleet_file(folder, name, image, more=""):
    (folder / "fleet.toml").write_text(f'[service.{name}]\nimage = "{image}"\nready = "/"\n{more}')
    return read_fleet_file(folder)


def page_of(task):
    with build_opener(ProxyHandler({})).open(f"http://{task['address']}/", timeout=60) as response:
        return response.read()


def test_only_a_complete_reference_names_a_registry():
    for text in ("example.org/a/b:1.2", "localhost:5000/a:b", f"host:5000/a@{DIGEST}", f"[::1]:80/a:1@{DIGEST}"):
        assert str(parse_reference(text)) == text
    for text in ("web.tar", "nginx:1", "build/web:1", "out.d/web", "out.d/web.tar:1", "out.d/web:1.tar", "../a:1", "/a.b/c:1"):
        assert parse_reference(text) is None


@pytest.mark.parametrize(
    ("host", "reason"),
    [
        (ImageHost("linux/amd64", ContainerSupport("runc is not installed")), "runc is not installed"),
        (ImageHost("linux/arm64", ContainerSupport()), "--platform linux/arm64"),
        (ImageHost("linux/amd64", ContainerSupport(port_min=1024)), "image_port = 80"),
    ],
)
def test_an_image_is_refused_only_if_no_node_can_run_it(host, reason):
    with pytest.raises(InputError, match=reason):
        list(check_hosts(ImageTargets("", {1: host}, True), ["linux/amd64"], 80))
    single = ImageHost("linux/amd64", ContainerSupport(has_one_user=True))
    said = list(check_hosts(ImageTargets("", {1: host, 2: single}, True), ["linux/amd64"], 80))
    assert reason in said[0] and "on node 2 the runner is not root" in said[1]


@needs_runc
@pytest.mark.process
@pytest.mark.skipif(not has_registry(), reason="needs skopeo and docker-registry")
def test_a_tag_is_pinned_until_the_next_apply(fleet, tmp_path):
    with registry(tmp_path, *free_ports(1)) as host:
        tag = f"{host}/web:1"
        push(web_archive(tmp_path, b"one"), tag)
        file = fleet_file(tmp_path, "pulled", tag)
        try:
            said = fleet.cli("fleet", "apply", cwd=tmp_path).stdout
            pinned = fleet.call("fleet.show", name="pulled")["spec"]["image"]["reference"]
            inspected = subprocess.check_output(["skopeo", "inspect", "--tls-verify=false", f"docker://{tag}"])
            assert pinned == f"{tag}@{json.loads(inspected)['Digest']}" and pinned in said
            lines = []
            again = upload_sources(file, fleet.api, report=lines.append)
            assert fleet.call("fleet.apply", specs=again)["workloads"][0]["action"] == "unchanged"
            assert not any(line.startswith(("Pulling", "Uploading")) for line in lines)

            push(web_archive(tmp_path, b"two"), tag)
            fleet.call("fleet.scale", name="pulled", replicas=2)
            assert list(map(page_of, fleet.ready("pulled", 2))) == [b"one"] * 2
        finally:
            fleet.stop("pulled")
        assert upload_sources(file, fleet.api)[0].image.sha256 != again[0].image.sha256
        assert upload_sources(fleet_file(tmp_path, "other", pinned), fleet.api)[0].image == again[0].image
        with pytest.raises(InputError, match=r"fleet.toml:2: .*manifest unknown.*Check its name and tag"):
            upload_sources(fleet_file(tmp_path, "other", f"{host}/web:2"), fleet.api)
    assert upload_sources(fleet_file(tmp_path, "pulled", pinned), fleet.api) == again


@pytest.mark.process
def test_a_missing_skopeo_is_named(fleet, tmp_path):
    fleet_file(tmp_path, "unpulled", f"127.0.0.1:{free_ports(1)[0]}/web:1")
    command = [sys.executable, "-m", "loggos", "fleet", "apply", tmp_path]
    done = subprocess.run(command, env=fleet.environment | {"PATH": str(tmp_path)}, capture_output=True, text=True, check=False)
    assert done.returncode == 2 and "needs skopeo on this machine" in " ".join(done.stderr.split())


@needs_runc
@pytest.mark.process
def test_an_archive_gets_its_port_from_the_file(fleet, tmp_path):
    write_archive(tmp_path / "web.tar", oci_members([], ["linux/mips"]))
    file = fleet_file(tmp_path, "mapped", "web.tar")
    with pytest.raises(InputError, match="nodes 1, 2, 3 cannot run the image, because it is for linux/mips"):
        upload_sources(file, fleet.api)
    web_archive(tmp_path, b"one")
    lines = []
    assert upload_sources(file, fleet.api, report=lines.append)[0].image_port == 0
    assert "add `image_port = 80`" in lines[-1]
    fleet.apply(*upload_sources(fleet_file(tmp_path, "mapped", "web.tar", "image_port = 80"), fleet.api))
    try:
        assert page_of(*fleet.ready("mapped")) == b"one"
    finally:
        fleet.stop("mapped")


@pytest.mark.process
@pytest.mark.skipif(not has_registry(), reason="needs skopeo and docker-registry")
def test_an_index_is_read_for_the_nodes_platform(tmp_path):
    kind = "application/vnd.oci.image.{}.v1+json".format
    with registry(tmp_path, *free_ports(1)) as host:
        push(web_archive(tmp_path, b"one"), f"{host}/web:one", "--format=oci")
        raw = subprocess.check_output(["skopeo", "inspect", "--raw", "--tls-verify=false", f"docker://{host}/web:one"])
        platform = {"os": "linux", "architecture": "s390x"}
        listed = {"mediaType": kind("manifest"), "digest": digest_of(raw), "size": len(raw), "platform": platform}
        index = json.dumps({"schemaVersion": 2, "mediaType": kind("index"), "manifests": [listed]}).encode()
        request = Request(f"http://{host}/v2/web/manifests/all", index, {"Content-Type": kind("index")}, method="PUT")
        build_opener(ProxyHandler({})).open(request, timeout=60).close()
        reference = pin(parse_reference(f"{host}/web:all"))
        assert reference.digest == digest_of(index)
        assert read_configuration(reference, "linux/s390x")["config"]["Cmd"][0] == "httpd"
        with pytest.raises(InputError, match="built with --platform linux/arm64"):
            read_configuration(reference, "linux/arm64")
