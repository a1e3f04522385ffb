"""Every use of the operating system that is not portable, for Linux, macOS and Windows.

Each module covers one subject, and its public names are the contract that `tests/system/` holds. It chooses by
`sys.platform`: in place if the difference is small, and otherwise between the files of the same name in `posix/` and
`windows/`. This file imports nothing, so a program loads only the subjects that it uses. The package imports nothing
from the rest of dibs.

Every program needs `forks.py`. A worker starts its executors with `children.py`, whose other side is `parent.py`, and
waits with `polling.py`. The SQLite broker uses `files.py`, `locks.py` and `fifos.py`.
"""
