"""Lists the pages and forms of this area."""

from loggos.ui.area import Area
from loggos.ui.sql import editor, queries

AREA = Area(
    pages={"/sql": editor.show_editor},
    forms={"/sql/tables": editor.show_tables, "/sql/run": queries.show_result, "/sql/csv": queries.download_csv},
)
