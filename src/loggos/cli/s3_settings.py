"""The settings of S3 clients, for `loggos client-config`."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from typing import Final, NamedTuple

from loggos.protocols.s3_variables import s3_variables

_REGION: Final = "us-east-1"  # The cluster accepts any, but clients want one.


class S3Access(NamedTuple):
    """What an S3 client needs. `ca_file` is "" without security."""

    endpoint: str
    key_id: str
    secret: str
    ca_file: str = ""


def _boto3(access: S3Access) -> str:
    arguments = {
        "endpoint_url": access.endpoint,
        "region_name": _REGION,
        "aws_access_key_id": access.key_id,
        "aws_secret_access_key": access.secret,
        "verify": access.ca_file,
    }
    lines = "".join(f"    {name}={value!r},\n" for name, value in arguments.items() if value)
    return f"import boto3\n\ns3 = boto3.client(\n    's3',\n{lines})"


def _exports(usage: str, **variables: str) -> str:
    lines = [f"export {name}={shlex.quote(value)}" for name, value in variables.items() if value]
    return "\n".join((f"# Load these into a shell, and run: {usage}", *lines))


def _aws(access: S3Access) -> str:
    exports = _exports("aws s3 ls", **s3_variables(access.endpoint, access.key_id, access.secret), AWS_CA_BUNDLE=access.ca_file)
    return f"{exports}\nunset AWS_SESSION_TOKEN"


def _rclone(access: S3Access) -> str:
    """Return variables, because rclone's configuration file has no key for the CA."""
    return _exports(
        "rclone lsd loggos:",
        RCLONE_CONFIG_LOGGOS_TYPE="s3",
        RCLONE_CONFIG_LOGGOS_PROVIDER="Other",
        RCLONE_CONFIG_LOGGOS_ENDPOINT=access.endpoint,
        RCLONE_CONFIG_LOGGOS_ACCESS_KEY_ID=access.key_id,
        RCLONE_CONFIG_LOGGOS_SECRET_ACCESS_KEY=access.secret,
        RCLONE_CA_CERT=access.ca_file,
    )


S3_CLIENTS: Final[dict[str, Callable[[S3Access], str]]] = {"boto3": _boto3, "aws": _aws, "rclone": _rclone}
