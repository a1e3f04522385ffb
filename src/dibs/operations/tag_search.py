"""Tag searches as people type them: `order_id=4711` or `order_id=47*`.

The command line gets terms as separate words; `dibs top` and the dashboard get one line. Both become the `tags=` of
`app.jobs` and `app.control`. Only here is a final `*` a prefix, and a final `\\*` a literal asterisk.
"""

import json
import re
from collections.abc import Iterable

from dibs.errors import BadOption
from dibs.model.headers import is_tag_name
from dibs.model.selection import Prefix, Terms
from dibs.model.url import mask
from dibs.text.escaping import trimmed

#: A word in quotes, a name with a value in quotes, or a bare word. Other quotes are text, as in O'Brien.
_WORD = r"""
    (?P<quote>['"]) (?P<term>[^\s=]+=.*?) (?P=quote) (?!\S)
  | (?P<name>[^\s=]+=) (?: '(?P<raw>[^']*)' | (?P<json>"(?:[^"\\]|\\.)*") ) (?!\S)
  | \S+ (?: \s+ [^\s=]+ (?!\S) )*
"""
#: Room for the most and longest tags that a job can have. It also bounds the time for matching.
_LONGEST_LINE = 8000


def is_term(word: str) -> bool:
    """Tell whether a word has the form NAME=VALUE. A broker URL with a query does not."""
    name, equals, _ = word.lstrip().partition("=")
    return bool(equals) and is_tag_name(name) and "://" not in name


def parse_terms(words: Iterable[str]) -> Terms:
    """Return the values by tag name, or raise `BadOption`."""
    tags: dict[str, str] = {}
    for word in words:
        if not is_term(word):
            raise BadOption(f"{mask(word)!r:.80} is not a tag search. Write NAME=VALUE, such as order_id=4711.")
        name, _, pattern = word.lstrip().partition("=")
        if tags.setdefault(name, pattern) != pattern:
            raise BadOption(f"Tag {name!r} is given twice. A job has one value per tag, so search for one at a time.")
    return {name: _read_pattern(pattern) for name, pattern in tags.items()}


def _read_pattern(pattern: str) -> str | Prefix:
    if pattern.endswith("\\*"):
        return pattern[:-2] + "*"
    return Prefix(pattern[:-1]) if pattern.endswith("*") else pattern


def parse_search(line: str) -> Terms:
    """Return the values in a line of terms, or raise `BadOption`. A value without quotes ends at the next term."""
    if len(line) > _LONGEST_LINE:
        raise BadOption(f"The search has {len(line)} characters; the limit is {_LONGEST_LINE}.")
    return parse_terms(map(_unquote, re.finditer(_WORD, trimmed(line), re.VERBOSE)))


def _unquote(word: re.Match[str]) -> str:
    if word["json"]:
        try:
            value: str = json.loads(word["json"])
            value.encode()  # refuses half a surrogate pair
        except ValueError:  # the backslashes are text, as in a Windows path
            value = word["json"][1:-1]
        return word["name"] + value
    return word["name"] + word["raw"] if word["name"] else word["term"] or word[0]


def format_tags(tags: Terms) -> str:
    """Return tags or terms as one printable line that `parse_search` reads back."""
    return " ".join(f"{name}={_quote(_write_pattern(value))}" for name, value in tags.items())


def _write_pattern(value: str | Prefix) -> str:
    if isinstance(value, Prefix):
        return value.text + "*"
    return value[:-1] + "\\*" if value.endswith("*") else value


def _quote(text: str) -> str:
    if text and text.isprintable() and " " not in text and text[0] not in "'\"":
        return text
    return json.dumps(text, ensure_ascii=not text.isprintable())
