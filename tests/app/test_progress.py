"""A web route can return a job's progress."""

from fastapi.encoders import jsonable_encoder

from dibs import Progress


def test_fastapi_encodes_a_progress():
    answer = jsonable_encoder({"progress": Progress(8, 25, "rows")})

    assert answer == {"progress": {"done": 8, "total": 25, "note": "rows"}}


def test_dict_gives_the_fields_of_a_progress():
    assert dict(Progress(8)) == {"done": 8, "total": None, "note": ""}
