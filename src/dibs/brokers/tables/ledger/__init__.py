"""The history of jobs: statistics, groups of errors, the audit, and the queries of reports."""
