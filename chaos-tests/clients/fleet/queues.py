"""A job in each of many queues, for the worker command. As a program, it runs each job once."""

import laneway

QUEUES = 50


def task(job: laneway.Job) -> None:
    pass


client = laneway.Client()
jobs = [client.message_queue(f"queue-{number}").job(task) for number in range(QUEUES)]

if __name__ == "__main__":
    with client:
        for handle in [job.send() for job in jobs]:
            handle.result(timeout=120)
