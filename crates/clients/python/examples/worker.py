import laneway


def bill(order: laneway.Message) -> None:
    print("billing", order.lane, order.data["total"])


with laneway.Client() as client:
    client.lane_queue("orders").work(bill, group="billing", concurrency=8)
