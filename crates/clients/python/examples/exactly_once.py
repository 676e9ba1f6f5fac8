import laneway

DAY = 24 * 3600


def bill(order: laneway.Message) -> None:
    order_id, customer = str(order.data["id"]), order.data["customer"]
    try:
        with client.transaction() as transaction:
            transaction.ack(order)
            transaction.kv_put_if_absent("billed", order_id, True, ttl=30 * DAY)
            transaction.kv_incr("revenue", customer, order.data["total"], forever=True)
            transaction.schedule("reminders", order_id, order.data, delay=7 * DAY, lane=customer)
            transaction.send("receipts", order.data, lane=customer)
    except laneway.ConditionError as error:
        if error.reason != "exists":
            raise
        # Nothing was committed. Returning acknowledges this copy of the order.
        print("already billed", order_id)


with laneway.Client() as client:
    client.lane_queue("orders").work(bill, group="billing", concurrency=8)
