"""Wake-ups between processes, and notice of a process's death, through named pipes. Both are hints and may be lost.

Any process can `poke` a FIFO by its path. Its owner has a `Fifo` from `claim_fifo`, or a `FifoWatch`, which also
watches other FIFOs. Only Linux `REPORTS_DEATHS`; elsewhere the user of a watch must poll for them.
"""

import sys

if sys.platform == "win32":
    from dibs.system.windows.fifos import REPORTS_DEATHS, Fifo, FifoWatch, claim_fifo, poke
else:
    from dibs.system.posix.fifos import REPORTS_DEATHS, Fifo, FifoWatch, claim_fifo, poke

__all__ = ["REPORTS_DEATHS", "Fifo", "FifoWatch", "claim_fifo", "poke"]
