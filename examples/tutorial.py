"""The work queue of RabbitMQ's tutorial, with dibs.

Start three workers, each in a terminal of its own:

    dibs worker examples/tutorial.py -p 1

and send them work from a fourth. A dot is a second of work:

    dibs send --app examples/tutorial.py task_queue "Pune........" "Delhi..." "Agra."

With nothing else installed the messages wait in examples/dibs.db. `export DIBS_URL=amqp://localhost` in each
terminal, and they wait in RabbitMQ: the same code, and any AMQP client can take part.
"""

import time

from dibs import Dibs, Message

app = Dibs()


@app.consumer("task_queue")
def work(message: Message) -> None:
    print(f"started {message.text}")
    time.sleep(message.body.count(b"."))
    print(f"finished {message.text}")
