"""The app of one kind of the benchmark's ordinary jobs, whose executor lets outcomes wait on any machine."""

import os

from bench.apps.kinds import KINDS, make_app
from tests.support.batching import hold_outcomes

hold_outcomes()
app = make_app(KINDS[os.environ["DIBS_TEST_KIND"]], namespace=os.environ["DIBS_TEST_NAMESPACE"])
