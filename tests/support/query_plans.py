"""Compares query plans by index and key columns, because their wording differs between versions of SQLite."""

import re


def uses(plan, access):
    """Tell whether one step has all names and constraints of `access`. A step may say more, such as COVERING."""
    wanted = _terms(access) - {"SEARCH", "USING", "INDEX"}
    return any(wanted <= _terms(step) for step in plan)


def _terms(text):
    return set(re.findall(r"[\w<>=?]+", text))
