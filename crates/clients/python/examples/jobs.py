"""Background jobs with retries: one succeeds, one succeeds later, and one becomes a dead letter."""

import laneway

remaining = {"ada@example.com", "busy@example.com", "nobody"}


def send_email(job: laneway.Message) -> None:
    address = job.data["to"]
    if address.startswith("busy") and job.attempt == 1:
        # Any other exception also retries, after the queue's `retry_delay`.
        raise laneway.RetryAfter(1)
    remaining.discard(address)
    if not remaining:
        worker.stop()
    if "@" not in address:
        raise laneway.DeadLetter("invalid address")
    print(f"sent to {address} at attempt {job.attempt}")


with laneway.Client() as client:
    emails = client.message_queue("emails")
    emails.create(dead_letter_queue="emails-dead", max_receives=5, retry_delay=2)
    for address in sorted(remaining):
        emails.send({"to": address})

    # A service would call `emails.work(send_email)` instead, which runs until SIGTERM.
    worker = emails.worker(send_email)
    worker.run()

    for letter in emails.dead_letters():
        print(f"dead letter to {letter.data['to']}: {letter.error}")
