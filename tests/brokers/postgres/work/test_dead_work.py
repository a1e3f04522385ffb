"""Dead letters are counted and selected by their group without a lookup for each of them."""

from dibs.model.error_groups import kind_of
from dibs.model.message import now_ms
from dibs.model.selection import Selection
from tests.support.errors import die, listed, report, traceback_of
from tests.support.waiting import until

_LETTERS = 300
_LOOKUPS = "SELECT sum(idx_scan) FROM pg_stat_user_indexes"
_OF_DIBS = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND usename <> 'postgres'"


def test_the_letters_of_other_groups_cost_no_lookups(postgres_world):
    filling = postgres_world.open()
    rare, *_ = die(filling, ["KeyError: 1", *["OSError: down"] * _LETTERS], now_ms())
    group = kind_of("t", "failed", traceback_of("KeyError: 1")).id

    def lookups_after_closing(broker):
        """A connection's counts are complete when it has ended."""
        broker.close()
        with postgres_world.connect() as connection:
            until(lambda: connection.execute(_OF_DIBS).fetchone() == (0,))
            return connection.execute(_LOOKUPS).fetchone()[0]

    before = lookups_after_closing(filling)
    broker = postgres_world.open()

    assert [each.letters for each in report(broker).groups] == [_LETTERS, 1]
    assert listed(broker, group) == {rare}
    assert broker.replay("a", Selection(error=group)) == 1
    assert 0 < lookups_after_closing(broker) - before < _LETTERS
