"""The range of times that this system can convert to a date."""

import sys

#: The last time that has a date in every time zone, in ms since 1970: in the year 2999 on Windows, else in 9999.
LAST_MS = 32_503_593_599_999 if sys.platform == "win32" else 253_402_214_399_999
