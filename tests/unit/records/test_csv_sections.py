"""Later headers in a CSV file: each section is read by its own names."""

from dataclasses import dataclass

import pytest
from records_for_tests import blocks_of, decoded, read

from activebroker.events import JSON
from activebroker.records import ReadOptions, splitter_for

pytestmark = pytest.mark.fast

FIRST = "at,temp,hum\n1,20.5,61\n2,20.6,62\n"
BEFORE = [{"at": 1, "temp": 20.5, "hum": 61}, {"at": 2, "temp": 20.6, "hum": 62}]
THIRD = {"at": 3, "temp": 20.7, "hum": 63}
LATER = {
    "at,temp,hum\n3,20.7,63\n": THIRD,
    "at,hum,temp\n3,63,20.7\n": THIRD,
    "hum,temp,at\r\n63,20.7,3\r\n": THIRD,
    '\ufeff"Hum", Temp ,AT\n63,20.7,3\n': THIRD,
    "\n\nat,hum,temp,\n3,63,20.7,\n": THIRD,
    "at,hum,temp\nhum,at,temp\n63,3,20.7\n": THIRD,
    "at,co2,hum,temp\n3,400,63,20.7\n": THIRD | {"co2": 400},
    "at,hum\n3,63\n": {"at": 3, "hum": 63},
    "at,co2,temp\n3,400,20.7\n": {"at": 3, "co2": 400, "temp": 20.7},
}


@pytest.mark.parametrize(("later", "row"), LATER.items())
def test_a_later_header_names_the_columns_below_it(later, row):
    found = read(FIRST + later, JSON, "csv")
    assert (found.contents, found.bad) == ([*BEFORE, row], [])


@pytest.mark.slow
@pytest.mark.parametrize("later", LATER)
def test_sections_do_not_depend_on_cuts_or_restarts(later):
    data = (FIRST + later + FIRST).encode()
    whole = read(data, JSON, "csv")
    assert whole.contents == [*BEFORE, LATER[later], *BEFORE]
    for cut in range(len(data)):
        assert read(data, JSON, "csv", cuts=[cut], resumes=bool(cut % 2)) == whole, cut
    assert decoded(splitter_for("csv", ReadOptions()).blocks(data, 7), JSON) == whole


def test_columns_of_strings_are_not_swapped():
    found = read("name,city\nann,Rome\ncity,name\nOslo,bob\n", JSON, "csv")
    assert found.contents == [{"name": "ann", "city": "Rome"}, {"name": "bob", "city": "Oslo"}]


@pytest.mark.parametrize(
    "row", ["name,Rome,3", "city,name,3", "name,name,", "bob,age,", "age,Oslo,old"]
)
def test_a_record_that_mentions_a_name_is_no_header(row):
    found = read(f"name,city,age\nann,Rome,1\nbob,Oslo,2\n{row}\neve,Bern,4\n", JSON, "csv")
    assert len(found.contents) == 4
    assert found.contents[-1] == {"name": "eve", "city": "Bern", "age": 4}


def test_given_names_follow_their_columns():
    found = read(FIRST + "at,hum,temp\n3,63,20.7\n", JSON, "csv", header=1, columns="n,t,h")
    assert found.contents[2:] == [{"n": 3, "t": 20.7, "h": 63}]


def test_a_section_without_a_declared_field_has_bad_records():
    @dataclass
    class Reading:
        at: int
        temp: float

    found = read(FIRST + "at,hum\n3,63\n", Reading, "csv")
    assert len(found.contents) == 2 and found.bad_lines == [5] and "no column" in found.reason


def test_a_section_with_another_delimiter_has_bad_records():
    found = read(FIRST * 3 + "at;hum;temp\n3;63;20.7\n", JSON, "csv")
    assert found.contents == BEFORE * 3 and found.bad_lines == [10, 11]


def test_equal_headers_do_not_divide_a_block():
    assert len(blocks_of(FIRST * 50, "csv")) == 1
