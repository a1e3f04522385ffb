"""Draws the cases of a sweep by a seed: a small sample, and then more for as long as its time lasts."""

import random
import sys
import time
from typing import NamedTuple


class Draw(NamedTuple):
    seed: int
    #: When its time ends, by `time.monotonic`, which all processes share. With 0, it draws only the sample.
    end: float = 0.0

    @classmethod
    def parse(cls, seed, end):
        return cls(int(seed), float(end))

    @property
    def arguments(self):
        """The words for `parse` in another process."""
        return [str(self.seed), str(self.end)]

    def share(self, fraction):
        """Return a draw with this fraction of the remaining time."""
        now = time.monotonic()
        return self._replace(end=min(self.end, now + (self.end - now) * fraction))

    def split(self, parts):
        """Yield each part with a draw of its own. The time that a part leaves goes to the later ones."""
        for index, part in enumerate(parts):
            yield part, self.share(1 / (len(parts) - index))

    def cases(self, name, cases, sample):
        """Yield each case at most once. The same seed gives the same order, also if other cases come or go."""
        count = 0
        for case in sorted(cases, key=lambda case: random.Random(f"{self.seed} {name} {case}").random()):
            if count >= sample and time.monotonic() >= self.end:
                break
            count += 1
            yield case
        print(f"{name}: drew {count} of {len(cases)} with seed {self.seed}", file=sys.stderr)
