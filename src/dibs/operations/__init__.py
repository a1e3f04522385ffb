"""The operators' queries and actions: the code behind `app.control`, `app.jobs`, `app.schedules` and the tools.

`reports/` only reads, `actions/` changes jobs and queues, and `flows/` describes flows. The search for jobs begins in
`search.py` and `finding.py`. Each module works on any broker, and returns values that its callers format.
"""
