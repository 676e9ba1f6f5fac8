"""The job of every Python side. The benchmark counts jobs by the size of the file `done`."""

import os
import time

done = os.open("done", os.O_WRONLY | os.O_APPEND)


def work(ms: int) -> int:
    if ms:
        time.sleep(ms / 1000)
    return os.write(done, b".")
