"""Sphinx configuration. The pages are plain Markdown, so that a code host shows them; this file adds the rest."""

import re

project = "dibs"
author = "The dibs authors"

extensions = ["myst_parser"]
exclude_patterns = ["_build"]
myst_heading_anchors = 3
smartquotes = False  # they would turn the hyphens of an option into a dash

html_theme = "furo"
html_title = "dibs"
html_show_copyright = False
html_copy_source = False


def setup(app):
    app.connect("source-read", _add_navigation)
    app.connect("source-read", _attach_outside_pages)


def _add_navigation(_app, name, source):
    """Build the sidebar from the lists of the index pages. The theme folds each index below the first."""
    if name.rpartition("/")[2] == "index":
        pages = "\n".join(re.findall(r"(?m)^- \[.+?\]\(([\w./-]+)\.md\)", source[0]))
        source[0] += f"\n```{{toctree}}\n:hidden:\n\n{pages}\n```\n"


def _attach_outside_pages(_app, name, source):
    """Turn links to Markdown files outside the manual, such as an example's README, into downloads."""
    outside = "../" * (name.count("/") + 1)
    source[0] = source[0].replace(f"]({outside}", f"](path:{outside}")
