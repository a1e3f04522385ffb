"""Finds the cost of a job in its arguments or its headers. See `Limit.cost`."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from dibs.errors import BadArguments
from dibs.functions.signature import Selector
from dibs.header import Header, name_of
from dibs.model.amounts import to_number


class CostRule(msgspec.Struct, frozen=True):
    """Where the jobs of a task have their cost for one limit."""

    task: str
    limit: str
    #: A parameter, a header, or the cost itself.
    source: str | Header | int
    most: int
    #: Set for a parameter.
    select: Selector | None = None

    def find(
        self, headers: Mapping[str, Any], args: Sequence[Any], kwargs: Mapping[str, Any], *, accepted: int = 1
    ) -> int:
        """Return the cost. One that a producer has `accepted` stays valid if a deployment lowers the rate.

        Raises:
            BadArguments: the value is not a number from 0 to `most`. It may be private, so the error omits it.
        """
        source = self.source
        if isinstance(source, int):
            return source
        value = (self.select(args, kwargs) if self.select else headers).get(name_of(source))
        number = None if isinstance(value, bool) else to_number(value)
        if number is not None and 0 <= number <= max(self.most, accepted):
            return max(1, math.ceil(number))
        if value is None and isinstance(source, Header):
            fault = "is missing. Set it with using(headers=...) or in an on_enqueue hook"
        elif number is None:
            fault = f"must be a number, not {'None' if value is None else type(value).__name__}"
        elif number > self.most:
            fault = (
                f"is above {self.most:,}, the larger of rate and burst. Split the job, or multiply rate= and per= by "
                "the same factor, which keeps the speed"
            )
        else:
            fault = "must be 0 or more"
        name = repr(source) if isinstance(source, Header) else f"parameter {source!r}"
        raise BadArguments(f"Task {self.task}: {name}, the cost for limit {self.limit!r}, {fault}.")
