"""The README's examples, as its reader runs them."""

from tests.docs.reader import ROOT, Reader


def test_the_examples_of_the_readme_run_and_print_what_it_shows(tmp_path):
    assert Reader(tmp_path).follow((ROOT / "README.md").read_text()) == []
