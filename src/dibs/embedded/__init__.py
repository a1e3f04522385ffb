"""The host's side of `app.worker()`. The supervisor's side is `dibs.worker.embedded`."""
