"""Rounds of three tasks without retries. Each notes its start, and a round's last waits for a file."""

from airflow.providers.standard.operators.bash import BashOperator
from airflow.sdk import DAG

# One before the first fault, and one for each fault.
ROUNDS = 7
NOTE = 'echo {{ task.task_id }} >> "$HOME/started"'

with DAG("rounds", schedule=None, is_paused_upon_creation=False):
    previous: list[BashOperator] = []
    for number in range(ROUNDS):
        # The scheduler sends several tasks from new processes, and a single one from its own.
        pair = [BashOperator(task_id=f"{side}-{number}", bash_command=NOTE) for side in ("left", "right")]
        wait = f'until [ -e "$HOME/open-{number}" ]; do sleep 0.2; done'
        gate = BashOperator(task_id=f"gate-{number}", bash_command=f"{NOTE}; {wait}")
        for task in pair:
            task.set_upstream(previous)
        gate.set_upstream(pair)
        previous = [gate]
