"""The shared statements that PostgreSQL cannot run, or would run slowly, each with its replacement."""

from __future__ import annotations

from collections.abc import Mapping

from dibs.brokers.postgres.statements import reads

REPLACED: Mapping[str, str] = {**reads.REPLACED}
