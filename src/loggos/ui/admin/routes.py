"""Lists the pages and actions of this area."""

from loggos.ui.area import Area

AREA = Area()
