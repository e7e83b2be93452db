"""Consumer groups whose members and brokers are processes that are killed and suspended."""

import random
import signal
import time
from dataclasses import dataclass

import pytest
from brokers_for_tests import until
from ports_for_tests import free_address
from processes_for_tests import Programs

import activebroker as ab

pytestmark = pytest.mark.slow

# Notes in a file what it has taken and committed. It holds the event `stops_at` until it is told.
MEMBER = """
address, channel, path, stops_at = sys.argv[1:]
with ab.connect(address) as fabric, open(path, "a", buffering=1) as notes:
    with fabric.channel(channel).subscribe(name="books", key="card", since=0) as events:
        say("joined")
        for count, event in enumerate(events, 1):
            print(event.position, event.content.card, event.content.cents, file=notes)
            if event.position == int(stops_at):
                say("holds")
                input()
            if count % 10 == 0 or event.position == int(stops_at):
                try:
                    events.commit()
                    print("committed", file=notes)
                except ab.errors.CommitRefused:
                    print("refused", file=notes)
"""


@dataclass(frozen=True)
class Payment:
    card: int
    cents: int


class Totals(ab.KeyedFilter):
    key = "card"

    def __init__(self):
        self.total = 0

    def enqueue(self, event):
        self.total += event.content.cents
        super().enqueue(event.replace(Payment(event.content.card, self.total)))


class Scene:
    """Brokers at fixed addresses, of which the last has the log, and members of one group."""

    def __init__(self, programs, folder, key, names, durable):
        self._programs, self._folder, self._key, self._durable = programs, folder, key, durable
        self._addresses = {name: free_address() for name in names}
        self.address, self.home = ",".join(self._addresses.values()), names[-1]
        self.brokers, self._notes = {}, []
        self.start(*names)

    def start(self, *names):
        first, *_ = self._addresses
        together = self._durable and bool(self.brokers)  # each waits for a majority
        for name in names:
            options = ["--listen", self._addresses[name], "--name", name]
            options += [] if name == first else ["--join", self._addresses[first]]
            options += ["--data", str(self._folder / name)] if self._durable else []
            text = "from activebroker.cli import main\nmain()"
            self.brokers[name] = self._programs.run(text, "broker", *options)
            if not together:
                self.brokers[name].line()
        for name in names if together else ():
            self.brokers[name].line()

    def connect(self):
        return ab.connect(self.address, self._key)

    def member(self, channel="payments", stops_at=-1):
        self._notes.append(path := self._folder / f"notes {len(self._notes)}")
        program = self._programs.run(MEMBER, self.address, channel, str(path), str(stops_at))
        assert program.line() == "joined"
        return program

    def notes(self, member):
        return self._notes[member].read_text().splitlines()

    def taken(self):
        """By position, what members were handed. An event is committed by one of them at most, and
        that one was not handed it again."""
        events, committed = {}, set()
        for member in range(len(self._notes)):
            mine, since_commit = set(), set()
            for line in self.notes(member):
                if line == "committed":
                    assert not committed & since_commit
                    committed |= since_commit
                    mine |= since_commit
                if line in ("committed", "refused"):
                    since_commit = set()
                    continue
                position, *payment = map(int, line.split())
                assert position not in mine
                assert events.setdefault(position, Payment(*payment)) == Payment(*payment)
                since_commit.add(position)
        return events


@pytest.fixture
def scene(tmp_path):
    key = ab.generate_key()
    (tmp_path / "programs").mkdir()
    with Programs(tmp_path / "programs", key) as programs:
        yield lambda *names, durable=False: Scene(programs, tmp_path, key, names, durable)


def pay(till, numbers):
    till.publish_batch([Payment(n % 10, n) for n in numbers])


def books(fabric):
    return next(iter(fabric.status()["groups"]), {"lag": None, "members": []})


def wait_for_shares(fabric, *shares):
    def shared():
        return sorted(each["partitions"] for each in books(fabric)["members"]) == list(shares)

    until(shared, "the members have their partitions")


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_what_a_dead_member_has_not_committed_is_taken_over(scene, tmp_path, fault):
    scene = scene("atlanta")
    with scene.connect() as fabric:
        payments = fabric.channel("payments", Payment)
        payments.log(tmp_path / "log", at=scene.home)
        first = scene.member(stops_at=25)
        with payments.supplier("till") as till:
            pay(till, range(100))
        assert first.line() == "holds"
        until(lambda: books(fabric)["position"] == 25, "all before the held event is committed")
        scene.member()
        first.process.send_signal(fault)
        until(lambda: books(fabric)["lag"] == 0, "the other member has taken over")
        positions = [int(line.split()[0]) for line in scene.notes(1) if line != "committed"]
        assert positions == list(range(25, 100))
        if fault == signal.SIGSTOP:
            first.process.send_signal(signal.SIGCONT)
            first.tell()
            until(lambda: "refused" in scene.notes(0), "the replaced member cannot commit")
            wait_for_shares(fabric, 50, 51)
        assert len(scene.taken()) == 100


@pytest.mark.parametrize("killed", [["dallas"], ["atlanta", "dallas"]], ids=["log", "all"])
def test_a_group_continues_without_a_data_directory(scene, tmp_path, killed):
    scene = scene("atlanta", "dallas")
    with scene.connect() as fabric:
        payments = fabric.channel("payments", Payment)
        payments.log(tmp_path / "log", at=scene.home)
        scene.member(), scene.member()
        wait_for_shares(fabric, 50, 51)
        with payments.supplier("till") as till:
            pay(till, range(105))
            until(lambda: books(fabric)["lag"] == 0, "all is committed")
            for name in killed:
                scene.brokers[name].kill()
            if len(killed) == 1:
                until(lambda: books(fabric)["lag"] is None, "the log is away")
                scene.member()
            pay(till, range(105, 200))
            scene.start(*killed)
            till.flush(acknowledged=True)
        until(lambda: books(fabric)["lag"] == 0, "all is committed again")
        assert scene.taken() == {n: Payment(n % 10, n) for n in range(200)}
        lines = [line for member in (0, 1) for line in scene.notes(member) if " " in line]
        assert len(lines) == len(set(lines))  # of events; a commit may be refused meanwhile


@pytest.mark.parametrize("names", [["atlanta"], ["atlanta", "dallas", "houston"]], ids=len)
def test_a_group_on_a_keyed_filter_misses_nothing_when_all_brokers_are_killed(
    scene, tmp_path, names, pytestconfig
):
    scene, count = scene(*names, durable=True), 0
    with scene.connect() as fabric:
        payments = fabric.channel("payments", Payment)
        totals = payments.derive(Totals, name="totals", at=names[0], keep=True)
        totals.log(tmp_path / "log", at=scene.home)
        scene.member("totals"), scene.member("totals")
        with payments.supplier("till") as till:
            for _ in range(2 * (pytestconfig.getoption("rounds") or 1)):
                for _ in range(random.randint(1, 40)):
                    pay(till, range(count, count := count + 7))
                    time.sleep(0.005)
                for name in names:
                    scene.brokers[name].kill()
                scene.start(*random.sample(names, len(names)))
                till.flush(120, acknowledged=True)
                wait_for_shares(fabric, 50, 51)
            until(lambda: len(scene.taken()) == count, "all has come")
            until(lambda: books(fabric)["lag"] == 0, "all is committed")
    expected = {n: Payment(n % 10, sum(range(n % 10, n + 1, 10))) for n in range(count)}
    assert scene.taken() == expected


@pytest.mark.parametrize(
    ("ending", "resumes_at"),
    [
        ("with ab.connect(sys.argv[1]) as fabric: consume(fabric, lambda: True)", 4),
        ("with ab.connect(sys.argv[1]) as fabric: consume(fabric, lambda: 1 / 0)", 3),
        ("consume(ab.connect(sys.argv[1]), lambda: 1 / 0)", 3),
        ("consume(ab.connect(sys.argv[1]), sys.exit)", 3),
    ],
    ids=["break", "error in the block", "error at exit", "exit"],
)
def test_a_program_that_ends_commits_what_it_has_finished(scene, tmp_path, ending, resumes_at):
    consume = """
def consume(fabric, stop):
    for event in fabric.channel("payments").subscribe(name="books", since=0, commit_every=600):
        if event.position == 3 and stop():
            break
"""
    scene = scene("atlanta")
    with scene.connect() as fabric:
        payments = fabric.channel("payments", Payment)
        payments.log(tmp_path / "log", at=scene.home)
        with payments.supplier("till") as till:
            pay(till, range(10))
        scene._programs.run(consume + ending, scene.address).ended()
        assert (books(fabric)["position"], books(fabric)["members"]) == (resumes_at, [])
