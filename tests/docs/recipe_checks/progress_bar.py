"""An upload of four parts, of which one fails once."""

import io
from datetime import UTC, datetime
from unittest.mock import DEFAULT, patch

import imports
from imports import UPLOADS
from resumable import import_in_order

from dibs.testing import Sandbox

lines = ["email,name", "no address,Nobody", *(f"c{n}@example.com,Contact {n}" for n in range(3500))]
upload = {"file": (io.BytesIO("\n".join(lines).encode()), "contacts.csv")}
client, ada, bob = imports.web.test_client(), {"REMOTE_USER": "ada"}, {"REMOTE_USER": "bob"}
fails_once = [DEFAULT, ConnectionError("the database is restarting"), DEFAULT, DEFAULT, DEFAULT]

with (
    Sandbox(failures="raise") as sandbox,
    patch("imports.save_contacts", wraps=imports.save_contacts, side_effect=fails_once) as save,
):
    sandbox.now = datetime(2026, 3, 2, 9, tzinfo=UTC)  # stops the clock

    url = client.post("/imports", data=upload, environ_base=ada).json["url"]
    assert client.get(url, environ_base=ada).json == {"status": "ready", "percent": 0}
    assert client.get(url, environ_base=bob).status_code == 404

    sandbox.drain()  # three parts are done, and one waits for its retry
    assert client.get(url, environ_base=ada).json == {"status": "pending", "percent": 75}

    sandbox.advance(60)
    assert client.get(url, environ_base=ada).json == {"status": "done", "percent": 100, "saved": 3500, "rejected": 1}
    assert save.call_count == 5  # only the failed part ran twice

# The job that resumes is stopped after each batch, as by a deployment.
lines = ["email,name", "no address,Nobody", *(f"c{n}@example.com,Contact {n}" for n in range(2500))]
(UPLOADS / "trial").mkdir(parents=True, exist_ok=True)
(UPLOADS / "trial" / "upload.csv").write_text("\n".join(lines))

with Sandbox(interrupts=True, failures="raise") as sandbox:
    job = import_in_order.using(id="trial").enqueue("ada")

    assert len(sandbox.drain()) == 4  # one run for each batch, and one that finds no more rows
    assert job.result() == [{"saved": 2500, "rejected": 1}]
