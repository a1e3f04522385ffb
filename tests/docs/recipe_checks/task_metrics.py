"""The server adds up the counts of executors that have ended."""

import os
import runpy
import subprocess
import tempfile
from http.client import HTTPConnection
from unittest import mock

import prometheus_client
from tasks import convert

for count in (3, 4):
    convert.enqueue(count)
os.environ["PROMETHEUS_MULTIPROC_DIR"] = tempfile.mkdtemp(dir=".")
subprocess.run(["dibs", "worker", "tasks:app", "--burst", "-p", "1", "--max-jobs", "1"], check=True)

with mock.patch("prometheus_client.start_http_server", return_value=(None, mock.Mock())) as start:
    runpy.run_path("serve_metrics.py", run_name="__main__")
server, _ = prometheus_client.start_http_server(0, "127.0.0.1", **start.call_args.kwargs)  # on a free port

client = HTTPConnection("127.0.0.1", server.server_port)
client.request("GET", "/metrics")
assert b"\npages_total 7.0\n" in client.getresponse().read()
client.close()
