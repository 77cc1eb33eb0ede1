"""The environment variables from which stock S3 clients take their settings."""

from __future__ import annotations

from typing import Final

KEY_VARIABLES: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
CA_VARIABLES: Final = ("AWS_CA_BUNDLE", "SSL_CERT_FILE")  # AWS's SDKs read the first, and object_store and pyarrow the second


def s3_variables(endpoint: str, key_id: str, secret: str) -> dict[str, str]:
    """Return the variables for an endpoint's URL and an access key."""
    variables = {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ENDPOINT_URL_S3": endpoint,
        "AWS_ACCESS_KEY_ID": key_id,
        "AWS_SECRET_ACCESS_KEY": secret,
        "AWS_REGION": "us-east-1",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    if endpoint.startswith("http:"):
        variables["AWS_ALLOW_HTTP"] = "true"  # for Rust's object_store: obstore, deltalake and Polars
    return variables
