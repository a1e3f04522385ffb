"""What a developer does with dibs, on macOS and Windows. It also passes on Linux, and needs only pytest and psutil.

    python -m pytest --confcutdir tests/system tests/system tests/platforms

`DIBS_TEST_URLS` adds servers to SQLite: URLs of empty databases or virtual hosts, separated by spaces.
"""
