"""The history of jobs: statistics, groups of errors and the audit. Begin with `reports.py`, which reads them."""
