"""A denial on a topic of logs names a remedy that works. No grant on topics is one."""

import pytest

from loggos.security.denials import kafka_advice, with_names
from loggos.security.log_topics import log_topic

DENIED = "TOPIC_AUTHORIZATION_FAILED"
GRANT = ": ask an administrator for `loggos grant bob application shop --op logs`"
REFUSAL = ": only the nodes change a topic of logs"


@pytest.mark.parametrize(
    ("operation", "advice"),
    [("", GRANT), ("read", GRANT), ("DESCRIBE_CONFIGS", GRANT), ("write", REFUSAL), ("DELETE", REFUSAL)],
)
def test_the_advice_names_the_right_on_the_application(operation, advice):
    assert kafka_advice(DENIED, operation, user="bob", topic=log_topic("shop")) == advice
    assert with_names(kafka_advice(DENIED, operation), "bob", log_topic("shop"), "") == advice
    assert "`loggos grant bob topics orders" in with_names(kafka_advice(DENIED, operation), "bob", "orders", "")
