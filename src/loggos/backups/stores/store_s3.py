"""A backup store in an S3 bucket. Its options are those of s3fs, and `ca_certificates`, the text of a CA bundle."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import botocore.session
import fsspec.config
from aiohttp import ClientError as HttpError
from botocore import exceptions
from botocore.config import Config
from botocore.configprovider import ConfiguredEndpointProvider
from s3fs.core import S3_RETRYABLE_ERRORS, S3FileSystem

from loggos.backups.stores.store_connection import FsspecConnection, Options, causes
from loggos.base.errors import ConfigError

_NETWORK_ERRORS: Final = (*S3_RETRYABLE_ERRORS, HttpError, exceptions.ConnectionError, exceptions.IncompleteReadError)
_TRANSIENT_STATUSES: Final = frozenset({408, 429, 500, 502, 503, 504})
_TRANSIENT_CODES: Final = frozenset({"RequestTimeout", "BadDigest", "IncompleteBody", "XAmzContentSHA256Mismatch"})
_CHECKSUM_OPTIONS: Final = ("request_checksum_calculation", "response_checksum_validation")  # of botocore 1.36 and later


class S3Connection(FsspecConnection):
    """An s3fs client without retries of its own, which would multiply with those of `Store`."""

    def __init__(self, options: Options, timeout_s: float) -> None:
        settings = {**fsspec.config.conf.get("s3", {}), **options}
        self._files = ExitStack()
        if certificates := settings.pop("ca_certificates", ""):
            bundle = Path(self._files.enter_context(tempfile.TemporaryDirectory()), "ca.pem")
            bundle.write_text(certificates)
            settings["client_kwargs"] = {**settings.get("client_kwargs", {}), "verify": str(bundle)}
        limits = {"connect_timeout": timeout_s, "read_timeout": timeout_s, "retries": {"total_max_attempts": 1}}
        settings["config_kwargs"] = _with_one_checksum(limits | settings.get("config_kwargs", {}))
        # With more concurrency, s3fs asks for the size of each object before it reads it.
        fs = S3FileSystem(**settings | {"skip_instance_cache": True, "use_listings_cache": False, "max_concurrency": 1})
        fs.retries = 1
        super().__init__(fs, timeout_s)

    def write(self, path: str, data: bytes) -> None:
        """Upload in one request with Content-MD5. Some servers ignore the newer checksums, and would store a garbled upload."""
        digest = base64.b64encode(hashlib.md5(data, usedforsecurity=False).digest()).decode()
        self._upload(path, data, ContentMD5=digest, chunksize=len(data) + 1)

    def is_transient(self, error: Exception) -> bool:
        for cause in causes(error):
            if isinstance(cause, exceptions.ClientError):
                status = cause.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
                return status in _TRANSIENT_STATUSES or cause.response.get("Error", {}).get("Code") in _TRANSIENT_CODES
        if "CERTIFICATE_VERIFY_FAILED" in str(error):
            return False
        return isinstance(error, _NETWORK_ERRORS) or super().is_transient(error)

    def close(self) -> None:
        # s3fs has no public way to close its clients, and leaves them to the garbage collector, which seldom runs on a node.
        if clients := getattr(self._fs, "_s3creator", None):
            asyncio.run_coroutine_threadsafe(clients.__aexit__(None, None, None), self._fs.loop)
        self._files.close()


def _with_one_checksum(config: dict[str, Any]) -> dict[str, Any]:
    """Return botocore's options without a checksum of its own. Cloudflare R2 rejects an upload that has two.

    This overrides `config`, because a stored schedule may hold botocore's default, and options that this botocore lacks.
    """
    config = config | {"request_checksum_calculation": "when_required"}
    return {name: value for name, value in config.items() if name not in _CHECKSUM_OPTIONS or name in Config.OPTION_DEFAULTS}


def gather(given: Options) -> dict[str, Any]:
    """Return `given` with the key, endpoint, region and CA bundle from this user's AWS variables and files."""
    options = dict(given)
    session = botocore.session.Session(profile=options.pop("profile", None))
    client = options["client_kwargs"] = dict(options.get("client_kwargs", {}))
    for provider in ("iam-role", "container-role"):  # a node uses the role of its own machine
        session.get_component("credential_provider").remove(provider)
    has_key = options.get("key") or options.get("anon") or client.get("aws_access_key_id")
    credentials = None if has_key else session.get_credentials()
    if credentials:
        if credentials.token:
            raise ConfigError(
                "the AWS credentials are temporary, so later backups would fail: set AWS_ACCESS_KEY_ID and "
                "AWS_SECRET_ACCESS_KEY to a key that does not expire, and unset AWS_SESSION_TOKEN"
            )
        options.update(key=credentials.access_key, secret=credentials.secret_key)
    endpoint = ConfiguredEndpointProvider(session.full_config, session.get_scoped_config(), "s3").provide()
    if endpoint and "endpoint_url" not in client:
        options.setdefault("endpoint_url", endpoint)
    if region := session.get_config_variable("region"):
        client.setdefault("region_name", region)
    names = ("s3", "response_checksum_validation")
    configured = {name: value for name in names if (value := session.get_config_variable(name))}
    options["config_kwargs"] = configured | options.get("config_kwargs", {})
    bundle = client.get("verify", session.get_config_variable("ca_bundle"))
    if isinstance(bundle, str):
        options["ca_certificates"] = Path(bundle).expanduser().read_text()
        client.pop("verify", None)
    return options
