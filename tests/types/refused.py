"""What type checkers must refuse: each marked line, and no other. Never run: checked by `tests/types/`."""

from dataclasses import dataclass

from dibs import Checkpoint, Dibs, Ended, Header, Secret, Stream, step

app = Dibs("memory://")


@app.task
def resize(path: str, width: int = 800) -> str:
    return f"{path} {width}"


@app.task(queue="mail")
async def welcome(user_id: int) -> None: ...


resize.enqueue("x", width="y")  # refused
resize.delay("x", width="y")  # refused
resize.enqueue()  # refused
resize.enqueue("x", height=3)  # refused
resize.prepare(1)  # refused
resize.using(delay=60).enqueue(7)  # refused
resize.using(colour="red")  # refused
welcome.enqueue("7")  # refused
number: int = resize("x")  # refused
resize.aenqueue("x", 1, 2)  # refused
resize.using(delay="60")  # refused
app.task(retries="3")  # refused
app.task(retry_on="ValueError")  # refused
app.queue("q", type="stream")  # refused
app.send("q")  # refused
app.consumer("q")(resize)  # refused
app.enqueue_many([resize.enqueue("x")])  # refused
result: int = resize.enqueue("x")  # refused
number = resize.enqueue("x").result()  # refused
resize.enqueue("x").result(timeout="1")  # refused
app.task(keep="1d")  # refused
resize.using(private=True)  # refused
app.job(7)  # refused
app.task(unique=Header(7))  # refused
app.task(fair=True)  # refused
app.task(name=Header("tenant"))  # refused
app.task(timout=3)  # refused
Dibs(defaults={"timout": 3})  # refused
resize.using(retries=None)  # refused


@dataclass
class Report:
    words: int


@app.task
def count(path: str) -> int:
    return len(path)


@app.task
def total(counts: list[int]) -> int:
    return sum(counts)


@app.task
def store(report: Report, others: dict[str, int]) -> None: ...


@app.task
def finish(parts: list[Ended[int]]) -> int:
    return parts[0] + 1  # refused


@app.task
def fan_out(path: str) -> str:
    return count.prepare(path).output  # refused


total.enqueue([resize.prepare("a").output])  # refused
total.enqueue(count.prepare("a").output)  # refused
total.enqueue([count.prepare("a")])  # refused
total.enqueue([count.enqueue("a")])  # refused
total.enqueue([count.prepare("a").ended])  # refused
finish.enqueue([count.prepare("a").output])  # refused
finish.enqueue([resize.prepare("a").ended])  # refused
resize.enqueue("a", width=resize.prepare("a").output)  # refused
store.enqueue(Report(resize.prepare("a").output), {})  # refused
store.enqueue(Report(1), {"a": resize.prepare("a").output})  # refused
count.using(after=count.enqueue("a"))  # refused
count.using(after=count.prepare("a").output)  # refused


@app.task
def reindex(shop: int, *, last: Checkpoint[int] = Checkpoint(0)) -> None:
    last.save("7")  # refused
    last.value.upper()  # refused
    last.value = 7  # refused


@app.task
def start_with_text(*, last: Checkpoint[int] = Checkpoint("")) -> None: ...  # refused


reindex.enqueue(7, 500)  # refused
Stream[str]("tokens").write(7)  # refused
reindex.enqueue(7).stream("tokens")  # refused
reindex(7, last=500)  # refused


@app.task
def refresh(password: Secret[str]) -> Secret[str]:
    password.value.bit_length()  # refused
    return password.value  # refused


refresh.enqueue("a")  # refused
refresh.enqueue(Secret(7))  # refused


@step(name="outline")
def outline(topic: str) -> str:
    return topic


outline(7)  # refused
