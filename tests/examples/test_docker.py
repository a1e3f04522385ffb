"""`examples/docker` without a container engine: its settings, and its two commands as ordinary processes."""

import re
import shutil
import subprocess

import httpx
import yaml

from dibs.brokers import read
from dibs.cli.main import _parser
from tests.docs.reader import Reader
from tests.support.waiting import TIMEOUT, until
from tests.support.workers import ROOT, Worker

EXAMPLE = ROOT / "examples" / "docker"
SERVICES = yaml.safe_load((EXAMPLE / "compose.yaml").read_text())["services"]
WEB, WORKER = SERVICES["web"], SERVICES["worker"]


def test_the_image_copies_files_that_exist():
    context = EXAMPLE / WORKER["build"]["context"]
    copied = " ".join(re.findall(r"(?m)^COPY (.*) \S+$", (context / WORKER["build"]["dockerfile"]).read_text()))

    assert {(context / name).exists() for name in copied.split()} == {True}


def test_the_services_log_in_to_the_database_of_the_example():
    address = read(WORKER["environment"]["DIBS_URL"])
    ((host, _),) = address.hosts
    login = {"POSTGRES_USER": address.user, "POSTGRES_PASSWORD": address.password, "POSTGRES_DB": address.path}

    assert WEB["environment"] == WORKER["environment"]
    assert SERVICES[host]["environment"] == login


def test_docker_waits_longer_than_the_worker():
    assert int(WORKER["stop_grace_period"].removesuffix("s")) > _parser().parse_args(WORKER["command"][1:]).grace


def test_the_worker_answers_a_request_to_the_web_server(tmp_path, postgres_world):
    shutil.copy(EXAMPLE / "shop.py", tmp_path)
    place = {"cwd": tmp_path, "env": Reader(tmp_path).environment | {"DIBS_URL": postgres_world.url}}
    log = tmp_path / "web.log"
    with (
        log.open("w") as output,
        Worker(*WORKER["command"][2:], directory=tmp_path / "logs", **place) as worker,
        subprocess.Popen([*WEB["command"], "--host", "127.0.0.1", "--port", "0"], stderr=output, **place) as web,
    ):
        try:
            worker.wait_ready()
            until(lambda: "running on" in log.read_text())
            url = re.search(r"running on (\S+)", log.read_text())[1]

            answer = httpx.post(f"{url}/greetings/Ada", trust_env=False, timeout=2 * TIMEOUT)
        finally:
            web.kill()

    assert answer.json() == "Hello, Ada!"
