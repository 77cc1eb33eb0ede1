"""Lists the pages and actions of this area."""

from __future__ import annotations

from typing import Annotated

from loggos.client import kafka_admin
from loggos.ui.actions import Action, Done, Input
from loggos.ui.area import Area, View
from loggos.ui.clients import Clients
from loggos.ui.request import Request


def read_topics(clients: Clients) -> kafka_admin.Rows:
    """Return the topics that the user may see."""
    with clients.kafka() as kafka:
        return kafka_admin.topics(kafka)


def topics(request: Request) -> View:
    """List the topics."""
    return View("streams/topics.html", "Topics", {"topics": request.paged(request.read("Topics", read_topics))})


class CreateTopic(Action, frozen=True):
    """Creates a topic."""

    TITLE = "Create a topic"
    BUTTON = "Create"
    name: Annotated[str, Input("Name")]
    partitions: Annotated[int, Input("Partitions")] = 1

    def command(self) -> list[str]:
        return ["topic", "create", self.name, "--partitions", str(self.partitions)]

    def run(self, request: Request) -> Done:
        with request.clients.kafka() as kafka:
            kafka_admin.create(kafka, self.name, self.partitions, -1, {})
        return Done(f"Created the topic {self.name}.")


AREA = Area(pages={"/topics": topics}, actions={"create-topic": CreateTopic})
