"""Prints tables: with Rich on a terminal, and as plain columns elsewhere."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import Any


def show(title: str, columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print a table below a title."""
    if sys.stdout.isatty():
        from rich.box import SIMPLE_HEAD
        from rich.console import Console
        from rich.table import Table

        table = Table(title=title, title_justify="left", header_style="bold", box=SIMPLE_HEAD, pad_edge=False)
        for column in columns:
            table.add_column(column)
        for row in rows:
            table.add_row(*row)
        Console(markup=False).print(table)
        return
    widths = [max(len(str(row[i])) for row in (columns, *rows)) for i in range(len(columns))]
    print(title)
    for row in (columns, *rows):
        print("  ".join(str(cell).ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())


def show_nodes(description: dict[str, Any]) -> None:
    """Print the nodes that `loggos up` has started, and how to connect to them."""
    nodes = description["nodes"]
    serving = [n for n in nodes if "error" not in n]
    count = f"{len(nodes)}" if len(serving) == len(nodes) else f"{len(serving)} of {len(nodes)}"
    pids = ["does not serve" if "error" in n else str(n["pid"]) for n in nodes]  # the reason is already on standard error
    rows = [(str(n["id"]), pid, n["zookeeper"], n["console"]) for n, pid in zip(nodes, pids, strict=True)]
    title = "1 node serves; Ctrl-C stops it" if len(nodes) == 1 else f"{count} nodes serve; Ctrl-C stops them"
    show(title, ("node", "pid", "zookeeper", "console"), rows)
    print(f"data: {os.path.dirname(nodes[0]['data'])}")  # on its own line, so that no column width truncates it
    if serving and "webhdfs" in serving[0]:
        print(f"Kafka: {serving[0]['kafka']}; WebHDFS: {serving[0]['webhdfs']}")
    print(f"connect with kazoo, or loggos.connect: {','.join(n['zookeeper'] for n in serving)}", flush=True)


def show_status(answers: Sequence[dict[str, Any]]) -> None:
    """Print the nodes and their services. The tables fit 80 columns, so that addresses stay whole and can be copied."""
    rows = []
    for answer in answers:
        version = str(answer.get("version", "")).partition(", built on")[0]
        metrics = (str(answer.get(key, "")) for key in ("zxid", "connections", "latency"))
        mode = "silent" if "error" in answer else str(answer["mode"])
        rows.append((answer["address"], mode, version, *metrics))
    show("nodes", ("address", "mode", "version", "zxid", "clients", "latency ms"), rows)
    for answer in answers:
        if "error" in answer:
            print(f"{answer['address']} does not answer: {answer['error']}")
        if "crash_loop" in answer and "processes" not in answer:  # the console, which counts the starts, is unreachable
            print(f"{answer['address']}: its data process is in a crash loop: {answer['crash_loop']}")
        for name, process in answer.get("processes", {}).items():
            if process["why"]:
                starts = f"{process['starts']} starts"
                state = "is in a crash loop" if answer.get("crash_looping") else "has ended"
                print(f"{answer['address']}: its {name} process {state}, after {starts}: {process['why']}")
    for refused in dict.fromkeys([answer["writes_refused"] for answer in answers if "writes_refused" in answer]):
        print(f"reads go on, writes are refused: {refused}")
