"""Renders plans and advice as HTML, Markdown or JSON. A report gives the answer first, then reasons and alternatives.

    blocks.py        the elements of a report: paragraphs, lists, tables, tiles and plots
    of_plan.py       builds the report of a plan or a refusal
    of_advice.py     builds the report of an advice
    figures.py       the plots of a plan
    growth.py        the schedule of when more nodes are needed
    html.py          renders a report as a self-contained page
    markdown.py      renders a report as Markdown
    json_output.py   plans and advice as JSON-compatible data

Nothing in this package does I/O.
"""

from loggos.base.extras import importing_extra

with importing_extra(__name__, "plan"):  # Programs import this package's public modules directly.
    import numpy  # noqa: F401
