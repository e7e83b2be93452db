"""Text that is no table is read as lines, and a table or a JSON log is still recognised."""

from dataclasses import dataclass

import pytest
from records_for_tests import decoded, read

from activebroker.events import JSON
from activebroker.records import splitter_for
from predicate_extract import Predicate

pytestmark = pytest.mark.fast

TEXTS = {
    "sentences": "listening on port 8080\nserved a request\n",
    "one line": "the disk is full\n",
    "python": "2026-01-01 12:00:00,123 INFO started\n2026-01-01 12:00:01,456 INFO served\n",
    "basicConfig": "INFO:root:started, at last\nWARNING:root:slow, again\n",
    "syslog": "Jan  1 12:00:00 host sshd[1]: Accepted, port 22\nJan  1 12:00:01 host cron: ok, 2\n",
    "apache": '::1 - - [01/Jan/2026:12:00:00 +0000] "GET / HTTP/1.1" 200 5 "a (X11; b, c)"\n' * 3,
    "brackets": "[2026-01-01T12:00:00Z] started\n[2026-01-01T12:00:01Z] served\n",
    "loguru": "2026-01-01 12:00:00.123 | INFO | app:main:1 - the server has started\n" * 2,
    "logfmt": 'level=info msg="a, b"\nlevel=warn msg="c, d"\n',
    "commas": "disk one full, retrying\ndisk two full, giving up\n",
    "quoted object": 'the request was\n{"a": 1}\nand it failed\nfor good\n',
    "traceback": 'Traceback (most recent call last):\n  File "a.py", line 1, in f\n\nKeyError: 1\n',
}


def fed(*pieces, format=None, is_log=False, final=True):
    splitter = splitter_for(format, is_log=is_log)
    blocks = [splitter.feed(each.encode()) for each in pieces] + [splitter.feed(b"", final)]
    return decoded([each for each in blocks if each is not None], JSON)


@pytest.mark.parametrize("is_log", [False, True])
@pytest.mark.parametrize("name", TEXTS)
def test_text_keeps_every_line(name, is_log):
    found = fed(TEXTS[name], is_log=is_log, final=not is_log)
    assert (found.contents, found.bad) == ([{"line": e} for e in TEXTS[name].splitlines()], [])


@pytest.mark.parametrize("is_log", [False, True])
@pytest.mark.parametrize(
    ("text", "first"),
    [
        ("at,level,msg\n12:00:00,INFO,it has begun\n", {"at": "12:00:00", "level": "INFO"}),
        ("Order ID, Full Name\n1, Ann Lee\n", {"Order ID": 1, "Full Name": "Ann Lee"}),
        ("Sales in March\n\na;b\n1;2\n3;4\n", {"a": 1, "b": 2}),
        ("cents\n1\n2\n", {"cents": 1}),
    ],
)
def test_a_table_is_a_table_under_any_name(text, first, is_log):
    assert fed(text, is_log=is_log).contents[0].items() >= first.items()


def test_the_name_decides_about_a_list_of_words():
    assert fed("name\nAnn\n").contents == [{"name": "Ann"}]
    assert fed("starting\nready\n", is_log=True).contents[0] == {"line": "starting"}


@pytest.mark.parametrize("format", [None, "json", "jsonl"])
@pytest.mark.parametrize("banner", [1, 40])
def test_a_banner_costs_a_json_log_only_its_own_lines(format, banner):
    found = fed("listening on port 8080, at last\n" * banner + '{"n": 1}\n' * 3, format=format)
    assert (found.contents, found.bad_lines) == ([{"n": 1}] * 3, list(range(1, banner + 1)))


def test_json_may_follow_a_banner_that_was_read_alone():
    pieces = "listening on port 8080\n", '{"n": 1}\n', '{"n": 2}\n'
    assert fed(*pieces, is_log=True).contents[1:] == [{"n": 1}, {"n": 2}]
    assert fed(*pieces, format="lines").contents[1] == {"line": '{"n": 1}'}


@dataclass
class Line:
    line: str


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "cp1252"])
def test_lines_are_the_same_however_they_are_cut(encoding):
    data = 'a,b\r\n\n "Müller"\t\nlast'.encode(encoding)
    for cut in range(len(data)):
        found = read(data, Line, "lines", cuts=[cut], resumes=True, encoding=encoding)
        assert [each.line for each in found.contents] == ["a,b", "", ' "Müller"\t', "last"]
        assert found.rows == [0, 1, 2, 3]


def test_a_line_in_another_encoding_is_bad_and_keeps_its_bytes():
    found = read(b"one\n" + (line := "Москва".encode("cp1251")) + b"\ntwo\n", JSON, "lines")
    assert (found.rows, found.bad[0][1:3]) == ([0, 2], (2, line))
    assert "encoding=" in found.reason


def test_a_predicate_reaches_the_lines():
    found = read("ok\n" * 999 + "failed\n", Line, "lines", Predicate.parse("line = 'failed'"))
    assert found.rows == [999]


@pytest.mark.parametrize("cell", ["full, retrying", "a;b", "a|b"])
def test_tsv_is_split_at_tabs_only(cell):
    assert read("message\n" + f"{cell}\n" * 5, JSON, "tsv").contents == [{"message": cell}] * 5
