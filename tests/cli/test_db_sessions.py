"""The arguments of `loggos db psql` and `db dump`, which the audit log records."""

import pytest

from loggos.base.errors import InputError
from loggos.cli.db_sessions import _refuse_passwords


@pytest.mark.parametrize(
    "argument",
    [
        "ALTER ROLE ann PASSWORD 'secret'",
        "ALTER ROLE ann PASSWORD'secret'",
        "ALTER ROLE ann PASSWORD $$secret$$",
        "CREATE SUBSCRIPTION s CONNECTION 'host=old password = secret' PUBLICATION p",
        "--dbname=postgresql://ann:secret@old/shop",
    ],
)
def test_an_argument_with_a_password_is_refused(argument):
    with pytest.raises(InputError, match="standard input"):
        _refuse_passwords(["-c", argument])


@pytest.mark.parametrize(
    "argument", ["SELECT password FROM users", "SELECT 'password', 1", "--no-password", "--exclude-table=password_resets"]
)
def test_the_word_alone_is_allowed(argument):
    _refuse_passwords([argument])
