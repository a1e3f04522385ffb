"""`dibs worker` with `--queue-order` and with members of a family of queues."""

FAMILY = """
app.queue("export-*")

@app.task
def show(text: str) -> None:
    print("ran", text, flush=True)
"""


def declare_family(shell):
    with (shell.directory / "tasks.py").open("a") as file:
        file.write(FAMILY)


def test_a_strict_worker_empties_the_members_that_it_names_in_order(shell):
    declare_family(shell)
    app = shell.open()
    app.queue("export-*")
    show = app.task(name="tasks.show")(lambda text: None)
    app.enqueue_many([show.using(queue=f"export-{number}").prepare(number) for number in "123" * 3])
    app.close()

    queues = "-q", "export-2", "-q", "export-1"
    ran = shell.ok("worker", "tasks:app", *queues, "--queue-order", "strict", "--burst", "-p", "1")

    order = [line[-1] for line in (ran.out + ran.err).splitlines() if line[:-1].endswith("ran ")]
    assert "".join(order) == "222111"  # too few jobs for prefetching, whose recall can change the order
    assert "no longer declares" not in ran.err
    assert shell.counts("export-3").ready == 3


def test_a_worker_refuses_a_whole_family_and_a_strict_order_without_queues(shell):
    declare_family(shell)

    assert "Name each member" in shell.refused("worker", "tasks:app", "-q", "export-*", "-p", "1")
    assert "-q high -q low" in shell.refused("worker", "tasks:app", "--queue-order", "strict")
