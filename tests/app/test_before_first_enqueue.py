"""A web page can list jobs before an enqueue or a worker has created the default file."""

from contextlib import closing

import pytest

from dibs import BadOption, Dibs, Page, StoreUnusable


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("DIBS_URL", raising=False)
    monkeypatch.setattr("dibs.app.find_home", lambda _: str(tmp_path))
    with closing(Dibs()) as made:
        made.task(name="work", tags="order")(lambda order: None)
        yield made


def test_lists_are_empty_with_one_warning_and_no_file_is_created(app, tmp_path, caplog):
    assert app.jobs(tags={"order": 7}) == Page([], None)
    assert app.control.queues() == app.control.workers() == app.control.dead(queue="default") == []

    assert sum(str(tmp_path / "dibs.db") in message for message in caplog.messages) == 1
    assert not (tmp_path / "dibs.db").exists()


def test_the_first_job_of_another_producer_is_listed(app):
    assert app.jobs().jobs == []

    with closing(Dibs()) as other:
        job = other.task(name="work")(lambda: None).enqueue()

    assert [info.id for info in app.jobs().jobs] == [job.id]


@pytest.mark.parametrize("options", [{"status": "failed"}, {"limit": 0}, {"after": "x"}])
def test_invalid_options_are_refused(app, options):
    with pytest.raises(BadOption):
        app.jobs(**options)


def test_a_change_in_the_wrong_directory_is_an_error(app):
    with pytest.raises(StoreUnusable):
        app.control.pause("default")
    with pytest.raises(StoreUnusable):
        app.control.replay(all=True)


def test_a_file_that_was_deleted_is_an_error(app, tmp_path):
    app.tasks["work"].enqueue(7)
    app.close()
    (tmp_path / "dibs.db").unlink()

    with pytest.raises(StoreUnusable):
        app.jobs()
