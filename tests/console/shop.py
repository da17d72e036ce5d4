"""The tasks of a small shop. With `SHOP_BUG`, this is a deploy in which most e-mails fail."""

import os
import random
import time

from mortarmq.tasks import App

app = App(name="shop")


def work(seconds: float) -> None:
    time.sleep(seconds * random.uniform(0.5, 1.5))


@app.task
def send_email(customer: int) -> None:
    work(0.08)
    if os.environ.get("SHOP_BUG") and customer % 10:
        raise KeyError("template")


@app.task
def charge_card(order: int) -> str:
    work(0.3)
    if random.random() < 0.03:
        raise TimeoutError("the payment service did not respond")
    return f"receipt-{order}"


@app.task
def resize_photo(photo: int) -> None:
    work(0.6)


@app.task
def export_orders(seconds: float) -> None:
    time.sleep(seconds)


@app.task(cron="* * * * *")
def sync_stock() -> None:
    work(2)
