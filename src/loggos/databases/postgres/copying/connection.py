"""A connection to PostgreSQL for the task of a copy. Unlike psql, it has no commands of its own that a user's SQL could reach."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Self

from loggos.databases.postgres.instance.programs import DatabaseError

# A database's owner may have set these for all sessions. Which of them exist depends on the version.
NO_TIMEOUTS: Final = """
SELECT pg_catalog.set_config(name, '0', false) FROM pg_catalog.pg_settings
WHERE name OPERATOR(pg_catalog.~) '^(statement|lock|transaction|idle_session|idle_in_transaction_session)_timeout$'
"""
_KEYWORDS: Final = {"PGDATABASE": "dbname", "PGCLIENTENCODING": "client_encoding", "PGAPPNAME": "application_name"}


class SqlError(DatabaseError):
    """A statement has failed. The message lacks PostgreSQL's DETAIL, which can quote a whole row.

    `position` is the character of the statement at which the error is, counted from 1, or 0.
    """

    def __init__(self, message: str, position: int = 0) -> None:
        super().__init__(message)
        self.position = position


class Connection:
    """Each statement commits by itself. `login` has libpq's variables. The constructor and the methods raise SqlError."""

    def __init__(self, login: Mapping[str, str]) -> None:
        import psycopg2  # Only the environment of databases has it.

        self._error_type = psycopg2.Error
        keywords = {_KEYWORDS.get(name, name.removeprefix("PG").lower()): value for name, value in login.items()}
        try:
            self._connection = psycopg2.connect(**keywords)
        except psycopg2.Error as error:
            raise SqlError(" ".join(str(error).split())) from None
        self._connection.autocommit = True
        self.rows(NO_TIMEOUTS)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    @property
    def notices(self) -> list[str]:
        """The server's last 50 notices."""
        return list(self._connection.notices)

    @property
    def version(self) -> int:
        """The server's major version."""
        return int(self._connection.server_version) // 10_000

    def rows(self, text: str, *values: object) -> list[tuple[Any, ...]]:
        """Run statements, and return the rows of the last one. With `values`, each %s stands for one of them."""
        try:
            with self._connection.cursor() as cursor:
                cursor.execute(text, values or None)
                return list(cursor) if cursor.description else []
        except self._error_type as error:
            message = error.diag.message_primary or " ".join(str(error).split())
            raise SqlError(message, int(error.diag.statement_position or 0)) from None

    def column(self, text: str, *values: object) -> list[Any]:
        """Return the first value of each row."""
        return [row[0] for row in self.rows(text, *values)]

    def value(self, text: str, *values: object) -> Any:
        """Return the first value of the first row."""
        return self.rows(text, *values)[0][0]
