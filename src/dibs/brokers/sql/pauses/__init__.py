"""Paused tasks in the SQL broker. `dibs.model.pauses` has the rule for which jobs a pause stops."""
