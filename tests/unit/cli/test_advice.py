"""The advice in the errors that a newcomer meets first works when it is followed.

Each case has a mistake, the advice that its message has to give, and what following that changes.
Where the advice spells out the new text, the case takes it from the message.
"""

import json
import re
import shlex
import subprocess
import sys
import warnings
from pathlib import Path

import pytest
from typer.testing import CliRunner

from activebroker.cli import app
from activebroker.cli.support import code_loader

ORDERS = [
    {"id": 1, "shop": "a", "cents": 100, "v": "9.5", "zip": "01067", "code": "7", "ms": 2 * 10**12},
    {"id": 2, "shop": "b", "cents": 500, "v": "57", "zip": "75011", "code": "8", "ms": 2 * 10**12},
    {"id": 3, "shop": "a", "cents": 900, "v": "101", "zip": "01067", "code": "9", "ms": 2 * 10**12},
]
FILES = {
    "in.jsonl": "".join(json.dumps(each) + "\n" for each in ORDERS),
    "comma.csv": "id;p\n1;1,234\n2;2,345\n",
    "bare.csv": "1,100\n2,500\n",
    "f.py": """
import activebroker as ab

def large(order): return order.cents > 300

class Small(ab.FIFOFilter):
    def enqueue(self, event):
        if event.content.cents < 300: super().enqueue(event)

class Next(ab.FIFOFilter):
    def enqueue(self, event):
        if event.content.cents + 1 > 0: super().enqueue(event)

class Large(ab.FIFOFilter):
    def enqueue(self, event):
        if event.content.cents > 300: super().enqueue(event)
""",
}
WHERE = "--from in.jsonl --where "
COMMANDS = [  # the arguments, the advice, the old text, the new text, the ids that result
    (WHERE + '"cent > 300"', r"Did you mean '(\w+)'", "cent", r"\1", [2, 3]),
    (WHERE + '"v > 30"', r"write (float\(v\) > 30)\.", "v > 30", r"\1", [2, 3]),
    (WHERE + '"30 >= v"', r"write (float\(v\) <= 30)\.", "30 >= v", r"\1", [1]),
    (WHERE + '"code = 8"', r"Put (8) in single quotes", "8", r"'\1'", [2]),
    (WHERE + '"zip = 01067"', r"'(\d+)' \(a string needs single quotes", "01067", r"'\1'", [1, 3]),
    (WHERE + '"shop = a"', r"single quotes: (shop = 'a')", "shop = a", r"\1", [1, 3]),
    (WHERE + '"shop != \\"a\\""', r"single quotes: (shop != 'a')", 'shop != \\"a\\"', r"\1", [2]),
    (WHERE + '"id > 1 && id < 3"', r"write (\S+) instead of &&", "&&", r"\1", [2]),
    (WHERE + '"id < 2 || id > 2"', r"write (\S+) instead of \|\|", "||", r"\1", [1, 3]),
    (WHERE + '"id => 2"', r"write (\S+) instead of =>", "=>", r"\1", [2, 3]),
    (WHERE + '"id == 2"', r"write (\S+) instead of ==", "==", r"\1", [2]),
    (WHERE + '"id > 1 and id < 3"', "write keywords in capitals", "and", "AND", [2]),
    (WHERE + '"id IN [1, 2]"', r"write \( and \) around", "[1, 2]", "(1, 2)", [1, 2]),
    (WHERE + "\"shop.upper() = 'B'\"", "as a function", "shop.upper()", "upper(shop)", [2]),
    ("--from in.json", r"Did you mean '(\S+)'", "in.json", r"\1", [1, 2, 3]),
    ("in.jsonl", r"write (--from in.jsonl)", "in.jsonl", r"\1", [1, 2, 3]),
    ("--from comma.csv", r"or (decimal=',')", "--from", r"-o \1 --from", [1, 2]),
    ("--from bare.csv", "columns=NAME,NAME", "--from", "-o columns=id,cents --from", [1, 2]),
    ("f.py --from in.jsonl", r"name one, as (f.py:Small)", "f.py", r"\1", [1]),
    ("f.py:larg --from in.jsonl", r"Did you mean '(large)'", "larg", r"\1", [2, 3]),
]

PROGRAM = """
from dataclasses import dataclass
from datetime import timedelta
import activebroker as ab
from activebroker.testing import run_filter
from activebroker.windows import Aggregate, Count, Max, Sum, Top, Tumbling

@dataclass(frozen=True)
class Order:
    id: int
    cents: int

def results(filter, typed=False):
    events = [Order(e["id"], e["cents"]) for e in ORDERS] if typed else ORDERS
    run = run_filter(filter, events, Order if typed else ab.Json)
    assert not run.errors, run.errors[0].error
    return run.contents

def window(size=10, time="id", source=None, **options):
    events = ORDERS if source is None else results(ab.Map(source))
    run = run_filter(Aggregate(Tumbling(size), time=time, **options), events, ab.Json)
    assert not run.errors, run.errors[0].error
    return run.contents[0].n

"""
CLASS = """
class Large(ab.FIFOFilter):
    def enqueue(self, event):
        if {test} > 300:
            {action}
found = [each.{field} for each in results(Large, typed=True)]
"""


def filter_class(test="event.content.cents", action="super().enqueue(event)"):
    return CLASS.format(test=test, action=action, field="id")


PROGRAMS = [  # the code, the advice, the old text, the new text, what it then finds
    ("found = results(ab.Map(lambda o: o.id))", r"write (\S+) instead of", ".id", r"\1", [1, 2, 3]),
    (
        "found = results(ab.Map(lambda o: o['id']), typed=True)",
        r"write (\.id) instead of",
        *("['id']", r"\1", [1, 2, 3]),
    ),
    (
        "found = results(ab.Map(lambda o: o.content.id), typed=True)",
        r"leave out \.content",
        *(".content", "", [1, 2, 3]),
    ),
    (
        "found = results(ab.Map(lambda o: o.cent), typed=True)",
        r"Did you mean '(\w+)'",
        *("cent", r"\1", [100, 500, 900]),
    ),
    (filter_class(test="event.cents"), r"write (event\S+)\.", "event.cents", r"\1", [2, 3]),
    (
        filter_class(action="return event"),
        r"call (super\(\).enqueue\(event\))",
        *("return event", r"\1", [2, 3]),
    ),
    (
        filter_class(action="super().enqueue(event.content)"),
        r"or self\.forward\(content\)",
        *("super().enqueue", "self.forward", [2, 3]),
    ),
    (
        filter_class().replace("(ab.FIFOFilter)", "()"),
        r"from activebroker\.(FIFOFilter)",
        *("Large()", r"Large(ab.\1)", [2, 3]),
    ),
    (
        filter_class(action="self.forward({'n': 1})").replace("each.id", "each['n']"),
        r"set (output = ab.Json) in the filter's class",
        *("    def enqueue", r"    \1\n    def enqueue", [1, 1]),
    ),
    ("found = window(n=Count)", r"lacks its call: Count\(", "Count", "Count()", 3),
    ("found = window('10s', n=Count())", "a number of seconds", "'10s'", "10", 3),
    ("found = window(n=Count(), latenes=1)", r"Did you mean '(\w+)'", "latenes", r"\1", 3),
    (
        "found = window(timedelta(seconds=9), 'ms', n=Count())",
        r'as in (time_unit="ms")',
        *("n=", r"\1, n=", 3),
    ),
    (
        "found = window(n=Max('v'))",
        r"Convert them with float\(\) in a map",
        *("n=", "source=lambda o: o | {'v': float(o['v'])}, n=", 101),
    ),
    (
        "found = window(n=Top(1, by='v', field='id'))",
        r"Convert them with float\(\) in a map",
        *("n=", "source=lambda o: o | {'v': float(o['v'])}, n=", [3]),
    ),
    (
        "found = ab.load_table(ORDERS, key='id')['2']['cents']",
        "is a number, and '2' is a string.* Convert the key",
        *("'2'", "int('2')", 500),
    ),
]


@pytest.fixture
def run(tmp_path, monkeypatch, capfd):
    """Returns the ids of the output's records, and the messages."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name, text in FILES.items():
        Path(name).write_text(text)

    def run(arguments):
        code_loader._import_file.cache_clear()
        result = CliRunner().invoke(app, ["run", *shlex.split(arguments), "-q"])
        written = capfd.readouterr()
        records = map(json.loads, (result.stdout + written.out).splitlines())
        return [each.get("id") for each in records], result.stderr + written.err

    yield run
    code_loader._import_file.cache_clear()


def followed(mistake, message, advice, old, new):
    found = re.search(advice, " ".join(message.split()))
    assert found, message
    return mistake.replace(old, found.expand(new), 1)


@pytest.mark.parametrize(("mistake", "advice", "old", "new", "ids"), COMMANDS)
def test_the_advice_of_a_command_works(run, mistake, advice, old, new, ids):
    _, message = run(mistake)
    assert run(followed(mistake, message, advice, old, new)) == (ids, "")


@pytest.mark.parametrize(("mistake", "advice", "old", "new", "expected"), PROGRAMS)
def test_the_advice_to_a_program_works(mistake, advice, old, new, expected, tmp_path):
    def found_by(code, name):
        (path := tmp_path / name).write_text(PROGRAM + code)
        scope = {"ORDERS": ORDERS, "__name__": "__main__"}
        with warnings.catch_warnings(action="error"):
            exec(compile(path.read_text(), str(path), "exec"), scope)
        return scope["found"]

    with pytest.raises(Exception, match=r".") as raised:
        found_by(mistake, "wrong.py")
    assert found_by(followed(mistake, str(raised.value), advice, old, new), "right.py") == expected


@pytest.mark.parametrize(
    ("name", "text", "line"),
    [
        ("a.jsonl", '{"id":1,"cents":5}\n\n{"id":2,"cents":"x"}\n', 3),
        ("a.json", '[\n{"id":1,\n"cents":5},\n{"id":2,"cents":"x"}\n]', 4),
        ("a.csv", 'id,note,cents\n1,"two\nlines",5\n2,,\n', 4),
        ("a.jsonl", '{"id":1,"cents":5}\n' * 100_000 + '{"id":2,"cents":null}\n', 100_001),
    ],
    ids=["lines", "array", "csv", "later block"],
)
def test_an_error_in_a_filter_names_the_line_of_the_input(run, name, text, line):
    Path(name).write_text(text)
    _, message = run(f"f.py:Next --from {name} --to out.jsonl")
    assert f"Next, at {name}, line {line}: TypeError" in message


def test_the_summary_shows_a_condition_without_its_check_for_quotes(run, capfd):
    words = ["run", "--from", "in.jsonl", "--type", "json", "--where", "shop = a"]
    assert "Predicate: shop = a\n" in CliRunner().invoke(app, words).stderr + capfd.readouterr().err


@pytest.mark.slow
def test_the_package_runs_as_a_module(tmp_path):
    (tmp_path / "in.jsonl").write_text(FILES["in.jsonl"])
    words = [sys.executable, "-m", "activebroker", "run", "--from", "in.jsonl", "--where", "id = 2"]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, check=True)
    assert json.loads(done.stdout) == ORDERS[1]
