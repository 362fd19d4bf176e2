#!/usr/bin/env python3
"""Draws results.svg from the table of results in README.md."""

import re
from html import escape
from pathlib import Path

# The title of each panel, and the start of its row in the table.
PANELS = [
    ("Download over TLS (MiB/s, more is better)", "GET 256 MiB over TLS, warm ("),
    ("WebDAV upload, synced (MiB/s, more is better)", "PUT 256 MiB new data; peers with a final sync"),
    ("Small uploads, synced (files/s, more is better)", "PUT 4 KiB files, 8 connections; peers with a"),
    ("WebDAV listing (entries/s, more is better)", "PROPFIND of 25,000"),
    ("Mount, large write (MiB/s, more is better)", "local mount: sequential write"),
    ("Mount, small writes (files/s, more is better)", "create 2,500 files"),
    ("grep -r at 50 ms (seconds, less is better)", "home connection: `grep -r`"),
    ("30 photos at 50 ms (seconds, less is better)", "home connection: 30 photos"),
]
COLUMNS = 2
# Sizes in pixels.
PANEL_WIDTH, PANEL_HEIGHT, LABEL_WIDTH, BAR_WIDTH, LINE_HEIGHT, MARGIN = 400, 130, 95, 220, 20, 20
STYLE = """
text { font: 13px sans-serif; fill: #1f2328 }
.title { font-weight: bold }
.page { fill: #fff } .larder { fill: #1a7f5a } .peer { fill: #98a1ab }
@media (prefers-color-scheme: dark) { text { fill: #e6edf3 } .page { fill: #0d1117 } .peer { fill: #59636e } }
"""


def read_bars(lines, workload):
    """Returns the name, printed figure and value of each contender in the row of a workload."""
    rows = [line for line in lines if line.startswith(f"| {workload}")]
    if not rows:
        raise SystemExit(f"README.md has no row for: {workload}")
    _, ours, peers, *_ = rows[0].replace("*", "").split(" | ")
    bars = []
    for cell in [f"Larder: {ours}", *peers.split("; ")]:
        name, figure, number, thousands = re.match(r"(.+): ((?:[≈>] )?([\d.]+)(k?))", cell).groups()
        bars.append((name, figure, float(number) * (1000 if thousands else 1)))
    return bars


def draw_panel(title, bars, x, y):
    """Yields the SVG elements of one bar chart."""
    yield f'<text class="title" x="{x}" y="{y}">{escape(title)}</text>'
    largest = max(value for _, _, value in bars)
    for name, figure, value in bars:
        y += LINE_HEIGHT
        width = max(1, round(BAR_WIDTH * value / largest))
        kind = "larder" if name == "Larder" else "peer"
        yield f'<text x="{x}" y="{y}">{escape(name)}</text>'
        yield f'<rect class="{kind}" x="{x + LABEL_WIDTH}" y="{y - 12}" width="{width}" height="15"/>'
        yield f'<text x="{x + LABEL_WIDTH + width + 6}" y="{y}">{escape(figure)}</text>'


def main():
    folder = Path(__file__).parent
    lines = (folder / "README.md").read_text().splitlines()
    width, height = MARGIN + COLUMNS * PANEL_WIDTH, len(PANELS) // COLUMNS * PANEL_HEIGHT
    svg = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}">',
        f"<style>{STYLE}</style>",
        '<rect class="page" width="100%" height="100%"/>',
    ]
    for index, (title, workload) in enumerate(PANELS):
        row, column = divmod(index, COLUMNS)
        x, y = MARGIN + column * PANEL_WIDTH, MARGIN + row * PANEL_HEIGHT
        svg += draw_panel(title, read_bars(lines, workload), x, y)
    (folder / "results.svg").write_text("\n".join(svg) + "\n</svg>\n")


if __name__ == "__main__":
    main()
