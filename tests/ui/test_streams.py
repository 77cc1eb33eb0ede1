"""The console's pages for topics and consumer groups."""

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.process


def test_a_topic_is_created(tab):
    expect(tab.visit("/topics")).to_contain_text("No topics yet")
    assert "whole number" in tab.act("create-topic", name="orders", partitions="x")
    assert tab.act("create-topic", name="orders", partitions=3, command="loggos topic create orders --partitions 3") == "done"
    expect(tab.main).to_contain_text("orders")
    tab.check()
