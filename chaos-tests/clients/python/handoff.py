"""Acknowledges a message and pushes the next in one transaction, with the published Python client `queen-mq`."""

import asyncio
import os

from queen import Queen


async def main():
    async with Queen(os.environ.get("LANEWAY_URL", "http://127.0.0.1:6632")) as queen:
        await queen.queue("python-carts").partition("customer-42").push([{"data": {"total": 20}}])

        async def check_out(cart):
            # Both or neither: a crash in between does not lose the invoice, nor write it twice.
            step = queen.transaction().ack(cart, context={"consumer_group": "checkout"})
            step = step.queue("python-invoices").partition("customer-42").push({"data": cart["data"]})
            print("invoice over", cart["data"]["total"])
            # Last: an exception before it fails the message, one after it comes too late for that.
            await step.commit()

        carts = queen.queue("python-carts").group("checkout").subscription_mode("all")
        await carts.each().limit(1).wait(False).idle_millis(2000).consume(check_out)


asyncio.run(main())
