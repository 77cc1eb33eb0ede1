"""Redirects a test process's S3 clients to a local test cluster, and keeps botocore from sending requests to Amazon.

An *S3 fixture* is a pytest fixture of Loggos that provides such a cluster's S3 endpoint. Each depends on the fixture
`loggos_aws`. To *lead* a client is to redirect it to that endpoint.

Environment variables lead the clients that are created later, and botocore's event hooks lead the clients that exist already. The
hooks do nothing unless an S3 fixture is active, or the current test has requested one. moto, a library that mocks AWS, can be
used in the same test run.
"""

from __future__ import annotations

import gc
import inspect
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final, NoReturn
from urllib.parse import urlsplit
from weakref import WeakValueDictionary

import pytest

from loggos.base.users import process_user
from loggos.protocols.s3_variables import s3_variables
from loggos.testing.cluster import ENDED_S3_ENDPOINTS, ClusterFailure

_SECRET: Final = "unchecked"  # the secret access key, which a test cluster does not verify
# These variables keep clients from reading the developer's own AWS configuration and credentials.
_NO_FILES: Final = {"AWS_CONFIG_FILE": os.devnull, "AWS_SHARED_CREDENTIALS_FILE": os.devnull}
_SCOPES: Final = ("session", "package", "module", "class", "function")  # from the widest to the narrowest


class _Refusal:
    """A response that raises when botocore reads it. If another hook, such as moto's, has responded first, it is never read."""

    def __init__(self, message: str) -> None:
        self._message = message

    def __getattr__(self, name: str) -> NoReturn:
        raise ClusterFailure(self._message)


class AwsRedirect:
    """The active S3 fixtures of a test run. It is a pytest plugin, which is registered when a test first requests one."""

    def __init__(self) -> None:
        self._active: dict[str, pytest.FixtureRequest] = {}  # the running S3 fixtures by endpoint, the oldest first
        self._endpoint = ""  # the endpoint to which clients are led at present, or ""
        self._is_requested = False  # whether the current test uses an S3 fixture, even one that has not started or has ended
        self._earlier_variables: dict[str, str] = {}
        self._file_systems: WeakValueDictionary[int, Any] = WeakValueDictionary()  # the s3fs instances seen so far, by id
        self._amazon_domains = {"aws"}  # Amazon's top-level domain. `_add_hooks` adds the domains that botocore knows.
        if find_spec("botocore"):
            self._add_hooks()

    @contextmanager
    def leading_to(self, endpoint: str, request: pytest.FixtureRequest) -> Iterator[str]:
        """Lead clients to a fixture's endpoint. Fixtures of different scopes may end in any order."""
        if not self._active:
            self._earlier_variables = _replace_variables(s3_variables(endpoint, process_user(), _SECRET) | _NO_FILES)
        self._active[endpoint] = request
        try:
            self._switch(endpoint)
            yield endpoint
        finally:
            del self._active[endpoint]
            ENDED_S3_ENDPOINTS.add(endpoint)
            self._switch(next(reversed(self._active), ""))
            if not self._active:
                _replace_variables(self._earlier_variables)

    def select(self, item: pytest.Item) -> None:
        """Lead clients to the active fixture of the narrowest scope that a test has requested."""
        names = getattr(item, "fixturenames", ())
        self._is_requested = "loggos_aws" in names
        by_narrowness = {
            _SCOPES.index(request.scope): endpoint for endpoint, request in self._active.items() if request.fixturename in names
        }
        if not by_narrowness:
            return
        narrowest = by_narrowness[max(by_narrowness)]
        if narrowest != self._endpoint:
            self._switch(narrowest)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_call(self, item: pytest.Item) -> None:
        """Select again, since the test's setup may have started a fixture of a wider scope."""
        self.select(item)

    def pytest_runtest_logfinish(self) -> None:
        """Note that the test's teardown is over."""
        self._is_requested = False

    def _switch(self, endpoint: str) -> None:
        """Lead clients to an endpoint, and clear the caches in which boto3 and s3fs remember the former one."""
        self._endpoint = endpoint
        os.environ.update(AWS_ENDPOINT_URL=endpoint, AWS_ENDPOINT_URL_S3=endpoint)
        boto3: Any = sys.modules.get("boto3")
        if boto3 is not None:
            boto3.DEFAULT_SESSION = None  # The default session would keep the first credentials that it has found.
        if (s3fs := sys.modules.get("s3fs")) is not None:
            self._file_systems.update({id(each): each for each in s3fs.S3FileSystem._cache.values()})
            s3fs.S3FileSystem.clear_instance_cache()  # an instance keeps its endpoint
            for each in self._file_systems.values():
                each.invalidate_cache()  # The cached directory listings belong to the previous cluster.

    def _add_hooks(self) -> None:
        """Register the three hooks with botocore, for later clients and for those that exist already.

        Existing clients are found through the garbage collector, because importing botocore when the plugin loads would slow
        every test suite.
        """
        for partition in import_module("botocore.loaders").Loader().load_data("partitions")["partitions"]:
            self._amazon_domains |= {partition["outputs"]["dnsSuffix"], partition["outputs"]["dualStackDnsSuffix"]}
        handlers = import_module("botocore.handlers")
        emitter_class = import_module("botocore.hooks").HierarchicalEmitter
        # Each session and client has its own copy of the hooks, and only the garbage collector knows them all.
        gc.unfreeze()  # `get_objects` leaves out frozen objects.
        emitters = [each for each in gc.get_objects() if issubclass(type(each), emitter_class)]
        hooks = {"before-endpoint-resolution": self._resolve, "before-sign.s3": self._sign, "before-send": self._refuse}
        for event, hook in hooks.items():
            handlers.BUILTIN_HANDLERS.append((event, hook, handlers.REGISTER_LAST))
            for emitter in emitters:
                emitter.register_last(event, hook)

    def _is_amazon(self, url: str) -> bool:
        host = (urlsplit(url).hostname or "").rstrip(".")
        return any(host.endswith(f".{domain}") for domain in self._amazon_domains)

    def _is_left_to_moto(self) -> bool:
        """Return whether moto is mocking a test that has no S3 fixture. An earlier test's wider fixture may still be active."""
        stubber = getattr(sys.modules.get("moto.core.models"), "botocore_stubber", None)
        has_fixture = self._is_requested or any(request.scope == "function" for request in self._active.values())
        return getattr(stubber, "enabled", False) and not has_fixture

    def _resolve(self, builtins: dict[str, Any], context: dict[str, Any], event_name: str, **_: Any) -> None:
        """The hook that gives an S3 client the fixture's endpoint, unless the client has a usable local one."""
        configured = builtins.get("SDK::Endpoint")
        if self._is_left_to_moto():
            # moto answers only for Amazon's URLs, so the client gets its default endpoint back. `_refuse` stops what moto
            # ignores.
            if configured in self._active:
                builtins["SDK::Endpoint"] = None
            return
        if not (event_name.endswith(".s3") and self._endpoint):
            return
        if not configured or configured in ENDED_S3_ENDPOINTS or self._is_amazon(configured):
            builtins.update({"SDK::Endpoint": self._endpoint, "AWS::S3::ForcePathStyle": True})
            builtins.update(dict.fromkeys(("AWS::UseFIPS", "AWS::UseDualStack", "AWS::S3::Accelerate"), False))
            context["loggos_redirected"] = True

    def _sign(self, request: Any, request_signer: Any, **_: Any) -> None:
        """The hook that signs a redirected request with the fixture's key. The client's own may be missing, or come from Amazon.
        """
        if request.context.get("loggos_redirected"):
            if inspect.iscoroutinefunction(request_signer.sign):
                credentials = import_module("aiobotocore.credentials").AioCredentials
            else:
                credentials = import_module("botocore.credentials").Credentials
            request.context.setdefault("signing", {})["request_credentials"] = credentials(process_user(), _SECRET)

    def _refuse(self, request: Any, event_name: str, **_: Any) -> _Refusal | None:
        """The hook that stops a request to Amazon, or a request to a fixture for a service other than S3. None lets it pass."""
        if not (self._endpoint or self._is_requested):
            return None
        service, operation = event_name.split(".")[-2:]
        url = urlsplit(request.url)
        origin = f"{url.scheme}://{url.netloc}"
        if service == "s3" and self._is_amazon(origin):
            advice = "The S3 fixture does not cover this request: make the fixture that sends it depend on the S3 fixture"
        elif service != "s3" and (self._is_amazon(origin) or origin in self._active or origin in ENDED_S3_ENDPOINTS):
            advice = f"The S3 fixture serves only S3: mock {service}, or give its client a local endpoint_url"
        else:
            return None
        return _Refusal(f"Loggos did not send {operation} to {origin}. {advice}")


def redirect_of(config: pytest.Config) -> AwsRedirect:
    """Return the test run's redirect, which the first call creates."""
    redirect: AwsRedirect | None = config.pluginmanager.get_plugin(__name__)
    if redirect is None:
        redirect = AwsRedirect()
        config.pluginmanager.register(redirect, __name__)
    return redirect


def _replace_variables(variables: dict[str, str]) -> dict[str, str]:
    """Replace all AWS_ variables of this process, and return the earlier ones."""
    earlier = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith("AWS_")}
    os.environ.update(variables)
    return earlier
