"""Ordered events per customer: each customer's events are handled in order, and customers in parallel."""

import asyncio

import laneway

CUSTOMERS = ["customer-1", "customer-2", "customer-3"]
STEPS = ["placed", "paid", "shipped"]


async def main() -> None:
    async with laneway.AsyncClient() as client:
        events = client.lane_queue("order-events")
        for step in STEPS:
            await asyncio.gather(*(events.send({"step": step}, lane=customer) for customer in CUSTOMERS))

        open_orders = set(CUSTOMERS)

        async def track(event: laneway.Message) -> None:
            print(event.lane, event.data["step"])
            if event.data["step"] == "shipped":
                open_orders.discard(event.lane or "")
            if not open_orders:
                worker.stop()

        # A service would call `await events.work(...)` instead, which runs until SIGTERM.
        worker = events.worker(track, group="tracking", concurrency=8)
        await worker.run()


asyncio.run(main())
