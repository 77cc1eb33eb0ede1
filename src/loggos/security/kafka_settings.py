"""Builds the librdkafka settings with which a Kafka client uses TLS and authenticates to a secured cluster."""

from __future__ import annotations

from loggos.security.profile import Profile


def librdkafka_settings(profile: Profile | None) -> dict[str, str]:
    """Return the settings with which librdkafka uses TLS and signs in as the profile's user, or none without a profile."""
    if profile is None:
        return {}
    return {
        "security.protocol": "SASL_SSL",
        "ssl.ca.pem": profile.ca,
        "sasl.mechanism": "PLAIN",
        "sasl.username": profile.user,
        "sasl.password": profile.secret,
    }
