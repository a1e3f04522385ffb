"""The README's examples, as its reader runs them."""

from tests.docs.reader import README, Reader


def test_the_examples_of_the_readme_run_and_print_what_it_shows(tmp_path):
    reader = Reader(tmp_path)

    assert reader.follow(README) == []
    assert "piano" not in reader.run("dibs", "jobs", "--app", "orders:app")
