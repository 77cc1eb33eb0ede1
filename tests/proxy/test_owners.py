"""The field `service` of the access log, which decides who may read a line."""

from ipaddress import ip_network

import pytest

from loggos.protocols.access_lines import parse_access_line
from loggos.protocols.service_watch import RequestRate, ServiceListing, SitePages
from loggos.proxy.access_log import AccessLog
from tests.proxy.rig import with_proxy

pytestmark = pytest.mark.slow

LISTINGS = [
    ServiceListing("shop.web", (), ("shop", "*.shop"), application="shop", redirects=(("www", "shop"),), body_bytes_max=1),
    ServiceListing("shop.api", (), ("api/v1",), application="shop", rate=RequestRate(1, 3600, 1)),
    ServiceListing("shop.old", application="shop", reserved=("shop/old",)),
    ServiceListing("shop-staging.web", application="shop-staging", locked_routes=("staging.shop",), password="0" * 64),
    ServiceListing("blog.web", (), ("blog",), application="blog"),
    ServiceListing("blog.", application="blog", pages=SitePages(is_in_maintenance=True)),
    ServiceListing("s3:media", bucket="media", bucket_hosts=("blog",)),
]


async def logged(rig, path, *heads):
    """Send each request, and return the status and the parsed fields of its line."""
    with path.open("wb") as file:
        rig.proxy.access_log = log = AccessLog(file.fileno())
        for head in heads:
            await (await rig.client(head + b"\r\nConnection: close\r\n\r\n")).rest()
        log.close()
        rig.proxy.access_log = None
    lines = path.read_bytes().decode().removesuffix("\n").split("\n")
    return [(int(line.split('" ')[1][:3]), parse_access_line(line)) for line in lines]


def get(host, path="/"):
    return f"GET {path} HTTP/1.1\r\nHost: {host}".encode()


@with_proxy()
async def test_the_proxy_s_own_answers_belong_to_the_owner_of_the_route(rig, tmp_path):
    rig.proxy.router.update(LISTINGS)
    expected = [
        (get("SHOP.:80"), 503, "shop.web"),
        (get("a.shop"), 503, "shop.web"),
        (get("www"), 308, "shop.web"),
        (get("shop") + b"\r\nContent-Length: 2", 413, "shop.web"),
        (get("shop", "/old/a"), 503, "shop.old"),
        (get("shop", "/a/../old"), 400, "shop."),
        (get("api", "/v2"), 404, "shop."),
        (get("api", "/v1"), 503, "shop.api"),
        (get("api", "/v1"), 429, "shop.api"),
        (get("staging.shop"), 401, "shop-staging.web"),
        (get("blog"), 503, "blog.web"),
        (get("blog", "/media/a") + b"\r\nX-Amz-Copy-Source: other/a", 403, "s3:media"),
        (get("nobody"), 404, "-"),
        (get("shop", "http://nobody/"), 404, "-"),
    ]
    found = await logged(rig, tmp_path / "log", *(head for head, _, _ in expected))
    assert [(status, line.service) for status, line in found] == [(status, service) for _, status, service in expected]


@with_proxy()
async def test_a_route_for_any_host_gets_no_line_of_another_application(rig, tmp_path):
    rig.proxy.router.update([*LISTINGS, ServiceListing("any.web", (), ("*",), application="any", body_bytes_max=1)])
    found = await logged(rig, tmp_path / "log", get("www"), get("api", "/v2"), get("nobody") + b"\r\nContent-Length: 2")
    assert [line.service for _, line in found] == ["shop.web", "shop.", "any.web"]


@with_proxy()
async def test_a_host_that_moves_is_logged_for_its_present_owner(rig, tmp_path):
    for name in ("shop", "blog"):
        rig.proxy.router.update([ServiceListing(f"{name}.web", application=name, reserved=("site",))])
        [(_, line)] = await logged(rig, tmp_path / name, get("site"))
        assert line.service == f"{name}.web"


@with_proxy(trusted=(ip_network("127.0.0.0/8"),))
async def test_no_text_of_a_visitor_imitates_a_field_or_a_line(rig, tmp_path):
    rig.proxy.router.update([LISTINGS[0], LISTINGS[4]])
    forged = 'x" 200 1 host=shop service=shop.web replica=- rt=0.000 id=x'
    names = ("X-Request-Id", "User-Agent", "Referer", "X-Forwarded-For", "X-Forwarded-Host", "Forwarded")
    served = [get("blog") + f"\r\n{name}: {forged}".encode() for name in names]
    served += [get("blog", "/" + forged.replace(" ", space)) for space in ("%20", "%0a", "\\x20", "")]
    served += [get("blog") + b"\r\nX-Request-Id: service=shop.web", get("blog", "/" + '"' * 3000)]
    odd = [get("blog", "/" + forged.replace(" ", space)) for space in (" ", "\t", "\n", "\r", "\x1b[0m", "\xa0", "\u2028")]
    odd += [get(f"blog {forged}"), get("blog\tservice=shop.web"), b'"service=shop.web / HTTP/1.1\r\nHost: blog']
    found = await logged(rig, tmp_path / "log", *served, *odd)
    assert len(found) == len(served) + len(odd)
    assert {line.service for _, line in found[: len(served)]} == {"blog.web"}
    assert {line.service for _, line in found} <= {"blog.web", "-"}
    assert " service=shop" not in (tmp_path / "log").read_text()
