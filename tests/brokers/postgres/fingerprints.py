"""Lists each object of PostgreSQL's schema with a hash of its SQL. Comments and layout do not count.

After an addition, `make reference` writes the lines to `fingerprints.txt`.
"""

import hashlib
import re

from dibs.brokers.postgres import installer

_TOKEN = re.compile(r"--[^\n]*|('[^']*'|\w+|\S)")


def fingerprint(sql):
    tokens = filter(None, _TOKEN.findall(sql))
    return hashlib.sha256(" ".join(tokens).encode()).hexdigest()[:16]


def fingerprints():
    return sorted(f"{name} {fingerprint(';'.join(parts))}" for name, parts in installer.objects().items())
