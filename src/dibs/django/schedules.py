"""`app.schedules` in a Django project, whose authors may expect a `Cron` to follow `TIME_ZONE`."""

import datetime as dt

from django.conf import settings

from dibs import BadOption, Cron, Every
from dibs.operations.schedules import Schedules
from dibs.schedules.cron_syntax import load_zone
from dibs.schedules.rules import lacks_zone


class DjangoSchedules(Schedules):
    """Refuses a `Cron` without a zone, unless the project's time is UTC."""

    def _check_zone(self, name: str, rule: Cron | Every) -> None:
        zone = settings.TIME_ZONE
        # Only a zone with a fixed offset has one without a date.
        if lacks_zone(rule) and zone and load_zone(zone).utcoffset(None) != dt.timedelta():
            raise BadOption(
                f"Schedule {name!r}: {rule!r} names no zone, but TIME_ZONE is {zone!r}. Add zone=settings.TIME_ZONE "
                'to tick in that zone, or zone="UTC" to keep ticking in UTC.'
            )
