"""What operators ask and change: the code behind `app.control`, `app.jobs`, `app.schedules` and the tools.

Each module answers one question on any broker, and returns values. The callers format them.
"""
