"""A shop with three tenants. Release 1.5.0 breaks `send_invoice` in two ways."""

import os
import socket
import time
import uuid

from dibs import Backoff, Dibs

app = Dibs(namespace=os.environ.get("SHOP_NAMESPACE", ""))

TENANTS = {
    "acme": {"vat_id": "DE811", "discount": 0},
    "birch": {"discount": 5},
    "cobalt": {"vat_id": "FR403", "discount": None},
}

#: The script replaces both while it records the past.
work = time.sleep
is_provider_down = False


class ProviderError(Exception):
    """The mail provider refused a request."""


def post(path):
    work(0.05)
    if is_provider_down:
        raise ProviderError(f"503 Service Unavailable for POST {path} (request id {uuid.uuid4()})")


def tax_line(account):
    return f"VAT {account['vat_id']}"


def discounted(cents, account):
    return cents * (100 - account["discount"]) // 100


@app.task(queue="orders", tags="tenant")
def charge(tenant: str, order: int) -> int:
    work(0.2 + order % 7 / 20)
    return 1999


@app.task(queue="orders", tags="tenant", retries=0)
def send_invoice(tenant: str, order: int) -> str:
    work(0.1)
    if os.environ["DIBS_RELEASE"] != "1.5.0":
        return f"Invoice {order}"
    account = TENANTS[tenant]
    return f"Invoice {order}, {tax_line(account)}, {discounted(1999, account)} cents"


@app.task(queue="mail", tags="tenant", retries=1, backoff=Backoff(first=0))
def send_mail(tenant: str, order: int) -> None:
    post("/v3/messages")


@app.task(queue="upkeep")
def back_up(part: int) -> None:
    work(55)


@app.task(queue="upkeep")
def reindex(part: int) -> None:
    work(35 + part % 11)


@app.task(queue="upkeep", tags="tenant")
def sync_stock(tenant: str) -> bytes:
    warehouse, silent_peer = socket.socketpair()
    with warehouse, silent_peer:
        warehouse.sendall(b"GET /stock")
        return warehouse.recv(1024)


@app.task(queue="exports", tags="tenant")
def export(tenant: str, page: int) -> None:
    work(2)
