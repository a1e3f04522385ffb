"""Turns values into tags, and checks the limits on tags. `headers.py` reads tags from a message."""

from collections.abc import Mapping
from typing import Any

import msgspec

from dibs.errors import BadArguments, BadOption
from dibs.model import codec
from dibs.model.headers import MAX_TAG_NAME, MAX_TAG_TEXT, MAX_TAGS, is_tag_name
from dibs.model.serialization.encrypted import has_secret


def tag_text(value: Any) -> str | None:
    """Return a value's JSON without quotes, so 7 and "7" give the same text. None gives no tag.

    Raises:
        BadArguments: the value has no JSON form, or has a secret.
    """
    data = codec.encode(value)
    if data[0] == ord('"'):
        return value if type(value) is str else msgspec.json.decode(data, type=str)
    if has_secret(data):
        raise BadArguments("A Secret cannot be a tag, because no search could find it. Tag the job with an id.")
    return None if data == b"null" else data.decode()


def check_tag_name(name: object) -> None:
    """Raise `BadOption` if a tag cannot have this name."""
    if not is_tag_name(name):
        raise BadOption(
            f"Invalid tag name {name!r:.80}. Use 1 to {MAX_TAG_NAME} printable characters without spaces or '=', "
            "and do not begin with '-'."
        )


def make_tags(values: Mapping[str, Any]) -> dict[str, str]:
    """Return the tags for these values, whose names are already checked.

    Raises:
        BadArguments: a value has no JSON form or is too long, or there are too many.
    """
    tags = {}
    for name, value in values.items():
        try:
            text = tag_text(value)
        except BadArguments as error:
            raise BadArguments(f"Tag {name!r}: {error}") from None
        if text is None:
            continue
        if len(text) > MAX_TAG_TEXT:
            raise BadArguments(
                f"Tag {name!r} has {len(text)} characters; the limit is {MAX_TAG_TEXT}. Tag the job with an id."
            )
        tags[name] = text
    if len(tags) > MAX_TAGS:
        raise BadArguments(f"The job has {len(tags)} tags; the limit is {MAX_TAGS}.")
    return tags
