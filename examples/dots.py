"""The tutorial's work with a checkpoint: a killed job goes on at the dot where it stopped.

Start two workers, each in a terminal of its own:

    dibs worker examples/dots.py -p 1

Enqueue a job from a third, and kill its worker with `kill -9` at the fifth dot:

    dibs enqueue examples/dots.py:app.work '"Pune........"'
"""

import time

from dibs import Checkpoint, Dibs

app = Dibs()


@app.task
def work(text: str, *, done: Checkpoint[int] = Checkpoint(0)) -> None:
    for dot in range(done.value + 1, text.count(".") + 1):
        print(f"{text} dot {dot}")
        time.sleep(1)
        done.save(dot)
    print(f"finished {text}")
