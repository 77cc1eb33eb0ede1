"""Lists the page of this area."""

from loggos.ui.area import Area
from loggos.ui.overview.page import overview

AREA = Area(pages={"/": overview})
