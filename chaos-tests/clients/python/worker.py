"""Pushes an order and processes it, with the published Python client `queen-mq`."""

import asyncio
import os

from queen import Queen


async def main():
    async with Queen(os.environ.get("LANEWAY_URL", "http://127.0.0.1:6632")) as queen:
        # One lane for each customer: a customer's orders are processed in order.
        await queen.queue("python-orders").partition("customer-42").push([{"data": {"total": 20}}])

        async def bill(order):
            print("billing", order["data"]["total"])
            # An exception instead fails the message: it comes again until its retry budget is spent.

        orders = queen.queue("python-orders").group("billing").subscription_mode("all")
        await orders.each().limit(1).wait(False).idle_millis(2000).consume(bill)


asyncio.run(main())
