"""The notes about syntax errors before a first release."""

from loggos.fleet.code.folder import list_folder
from loggos.fleet.code.syntax import PARSED_BYTES_MAX, syntax_notes
from tests.fleet.code.projects import write_files


def test_only_an_invalid_module_is_named_with_its_line(tmp_path):
    write_files(
        tmp_path, {"shop/views.py": "a = 1\ndef (\n", "warns.py": "'\\d'", "deep.py": "-" * 9_000 + "1", "a.txt": "def ("}
    )
    (tmp_path / "latin.py").write_bytes("# coding: latin-1\n'é'".encode("latin-1"))
    (tmp_path / "large.py").write_text("(" + " " * PARSED_BYTES_MAX)
    (note,) = syntax_notes(list_folder(tmp_path))
    assert note.startswith("Note: shop/views.py, line 2, is not valid Python 3.")
