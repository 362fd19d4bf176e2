"""An mdbook preprocessor that renders the decision pages, which SUMMARY.md does not list.

Source: https://rust-lang.github.io/mdBook/for_developers/preprocessors.html (mdbook 0.5)
"""

import json
import sys
from pathlib import Path


def chapter(page, number):
    content = page.read_text(encoding="utf-8")
    path = f"decisions/{page.name}"
    return {
        "name": content.splitlines()[0].lstrip("# "),
        "content": content,
        "number": number,
        "path": path,
        "source_path": path,
        "parent_names": ["Decisions"],
        "sub_items": [],
    }


def main():
    _context, book = json.load(sys.stdin)
    chapters = [item["Chapter"] for item in book["items"] if "Chapter" in item]
    index = next(item for item in chapters if item["source_path"] == "decisions/README.md")

    pages = sorted(Path(__file__).parent.glob("[0-9]*.md"))
    for position, page in enumerate(pages, start=1):
        index["sub_items"].append({"Chapter": chapter(page, [*index["number"], position])})
    json.dump(book, sys.stdout)


# mdbook first asks whether its renderer is supported, to which a successful exit says yes.
if sys.argv[1:2] != ["supports"]:
    main()
