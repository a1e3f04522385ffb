from django.db import connection, transaction

from dibs.django import app
from shop.models import Order


@app.task
def double(number):
    return 2 * number


@app.task
def count():
    return Order.objects.count()


@app.task
async def acount():
    return await Order.objects.acount()


@app.task
def query(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0], len(connection.queries_log)


@app.task
def leave_transaction_open():
    transaction.atomic().__enter__()
    Order.objects.create()
