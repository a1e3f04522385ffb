"""Each time of a report is also an aware datetime."""

import datetime as dt

import msgspec
import pytest

import dibs

TIMES = {
    "AuditRecord": {"acted_at": "at"},
    "ErrorGroup": {"first_at": "first", "last_at": "last", "began_at": "began", "released_at": "released"},
    "ErrorReport": {"start_at": "start", "end_at": "end"},
    "FlowInfo": {"changed_at": "changed"},
    "JobStack": {"started_at": "started", "taken_at": "at"},
    "PausedTask": {"since_at": "since", "until_at": "until"},
    "Release": {"started_at": "at"},
    "TaskReport": {"start_at": "start", "end_at": "end", "before_at": "before"},
}


@pytest.mark.parametrize("name", TIMES)
def test_a_time_of_a_report_is_also_an_aware_datetime(name):
    kind = getattr(dibs, name)
    minutes = {field: minute for minute, field in enumerate(TIMES[name].values())}
    required = {field.name: None for field in msgspec.structs.fields(kind) if field.required}

    value = kind(**required | {field: minute * 60_000 for field, minute in minutes.items()})

    assert {field: getattr(value, attribute) for attribute, field in TIMES[name].items()} == {
        field: dt.datetime(1970, 1, 1, 0, minute, tzinfo=dt.UTC) for field, minute in minutes.items()
    }
