"""A process without free file descriptors is told so."""

from tests.support.worlds_sqlite import Process

SCRIPT = """
import gc, resource
from dibs import StoreUnusable
broker.send([job("a")])
broker.close()
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
gc.disable()  # a failed attempt must close its own files
taken, errors = [], []
while not taken or taken[-1] < 63:
    taken.append(os.dup(0))
while True:
    try:
        broker.send([job("a")])
        break
    except (OSError, StoreUnusable) as error:
        errors.append(str(error))
    os.close(taken.pop())
say((3 < len(errors) < 20, [text for text in errors if "Too many open files" not in text or "disk" in text]))
"""


def test_the_limit_is_named_however_few_descriptors_are_missing(tmp_path):
    with Process(f"sqlite:///{tmp_path}/dibs.db", SCRIPT) as process:
        assert process.heard() == "(True, [])"
