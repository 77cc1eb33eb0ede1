"""Users, with a role and a grant each."""

from __future__ import annotations

from typing import Final

from bench.commands.sweep.case import Site, Subject, command, for_all, item, page
from loggos.client.grants import make_grants
from loggos.protocols.api.users import GRANTS_CHANGE, USERS_ADD


def _add_users(site: Site, numbers: range) -> None:
    def add(name: str) -> None:
        site.admin.send(USERS_ADD(name=name, roles=(name,)))
        site.admin.send(GRANTS_CHANGE(add=tuple(make_grants(name, "streams", name, (), is_exact=False, is_deny=False))))

    for_all(add, map(item, numbers))


SUBJECTS: Final = (
    Subject(
        "users",
        30,
        _add_users,
        (command("user ls"), command("grants"), page("/users"), page("/users/roles"), page("/users/grants")),
    ),
)
