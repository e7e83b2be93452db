"""CSV as people and spreadsheets save it gives the clean result, or a message."""

from dataclasses import dataclass, make_dataclass
from datetime import date, datetime
from decimal import Decimal
from enum import Enum

import msgspec
import pydantic
import pytest
from records_for_tests import read

from activebroker.core.errors import ConnectorFailed
from activebroker.events import JSON, Json
from activebroker.records import ReadOptions

pytestmark = pytest.mark.fast


@dataclass
class Order:
    order_id: int
    name: str
    price: float
    paid: bool


class Region(Enum):
    NORTH_AMERICA = "NA"


CLEAN = "order_id,name,price,paid\n1,Müller,1250.5,true\n2,Acme,-3,false\n"
ORDERS = [Order(1, "Müller", 1250.5, True), Order(2, "Acme", -3.0, False)]
GERMAN = CLEAN.replace(",", ";").replace(".", ",")
SAVED = {
    "bom": CLEAN.encode("utf-8-sig"),
    "utf-16": CLEAN.replace(",", "\t").encode("utf-16"),
    "utf-16-be": f"\ufeff{CLEAN}".encode("utf-16-be"),
    "crlf": CLEAN.replace("\n", "\r\n"),
    "cr": CLEAN.replace("\n", "\r"),
    "no final newline": CLEAN.strip(),
    "decimal comma": GERMAN,
    "thousands points": GERMAN.replace("1250", "1.250"),
    "thousands spaces": GERMAN.replace("1250", "1\u00a0250"),
    "thousands commas": CLEAN.replace("1250.5", '"1,250.50"'),
    "minus sign": CLEAN.replace("-", "\u2212"),
    "pipes": CLEAN.replace(",", "|"),
    "header": CLEAN.replace("order_id,name", "Order ID , NAME"),
    "title": "Orders, March 2024\n\n" + CLEAN,
    "title without gap": "Orders\n" + CLEAN,
    "titles with commas": "Orders, March\nSales, Europe\n" + GERMAN.replace("-3", "-3,0"),
    "padded title": "Orders;;;\n;;;\n" + GERMAN,
    "details": "Account,123\nOwner,Sales\nCurrency,EUR\nPeriod,March\n\n" + CLEAN,
    "groups": "Order,,Payment,\n" + CLEAN,
    "sep": "sep=;\n" + GERMAN,
    "empty rows": CLEAN.replace("true\n", 'true\n\n,,,\n  \n"","","",""\n'),
    "trailing delimiter": CLEAN.replace("\n", ",\n"),
    "trailing delimiter in rows": CLEAN.replace("e\n", "e,\n"),
    "spaces": CLEAN.replace(",", " , ").replace("Acme", '"Acme"'),
    "booleans": CLEAN.replace("true", "TRUE").replace("false", "False"),
    "repeated header": CLEAN.replace("true\n", "true\norder_id,name,price,paid\n"),
    "index of pandas": "," + CLEAN.replace("\n1", "\n0,1").replace("\n2", "\n1,2"),
}


@pytest.mark.slow
@pytest.mark.parametrize("how", SAVED)
def test_the_clean_result(how):
    found = read(SAVED[how], Order)
    assert (found.contents, found.bad) == (ORDERS, [])
    if how not in ("header", "index of pandas"):
        assert read(SAVED[how], JSON).contents == [vars(each) for each in ORDERS]


def column(annotation, *cells, delimiter=";", **options):
    cls = annotation if annotation is JSON else make_dataclass("Row", [("v", annotation)])
    text = "".join(f"{cell}{delimiter}x\n" for cell in ("v", *cells))
    found = read(text, cls, header=1, **options)
    values = [each["v"] if cls is JSON else each.v for each in found.contents]
    return values, [reason for *_, reason in found.bad]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("annotation", "cells", "options", "values"),
    [
        (float, ["1.234", "2.5"], {}, [1.234, 2.5]),
        (float, ["1.234", "2,5"], {}, [1234.0, 2.5]),
        (float, ["1,234"], {"decimal": ","}, [1.234]),
        (float, ["1,234"], {"decimal": "."}, [1234.0]),
        (float, ["1.234"], {"delimiter": ","}, [1.234]),
        (float, ["1e3", ".5", "inf"], {}, [1000.0, 0.5, float("inf")]),
        (int, ["007", "+5", "12.0", "1'000"], {}, [7, 5, 12, 1000]),
        (int | None, ["", "NA", "#N/A", "1"], {}, [None, None, None, 1]),
        (int | None, ["-"], {"nulls": "-,?"}, [None]),
        (str | None, ["", "NA", " a ", '" a "', '5" x'], {}, ["", "NA", "a", " a ", '5" x']),
        (str, [" a "], {"trim": False}, [" a "]),
        (Region | None, ["NA", "null"], {}, [Region.NORTH_AMERICA, None]),
        (Decimal, ["0,10"], {}, [Decimal("0.1")]),
        (list[int], ["[1, 2]"], {}, [[1, 2]]),
        (Json, ["[1]", "2", "3"], {}, [[1], 2, 3]),
        (date, ["01/02/2024", "13/02/2024"], {}, [date(2024, 2, 1), date(2024, 2, 13)]),
        (date, ["1/2/2024", "2/13/2024"], {}, [date(2024, 1, 2), date(2024, 2, 13)]),
        (date, ["01/02/2024"], {"dates": "mdy"}, [date(2024, 1, 2)]),
        (date, ["01.02.2024", "2024/2/1", "1 Feb 2024", "2024-02-01"], {}, [date(2024, 2, 1)] * 4),
        (datetime, ["2/13/2024 12:05 AM"], {}, [datetime(2024, 2, 13, 0, 5)]),
        (JSON, ["01234", "90210"], {}, ["01234", "90210"]),
        (JSON, ["1", "9223372036854775808"], {}, ["1", "9223372036854775808"]),
        (JSON, ["9007199254740993", "1,5", "", "NA"], {}, [9007199254740993, 1.5, None, None]),
        (JSON, ["12345678901234567.0"], {}, ["12345678901234567.0"]),
        (JSON, ["5,25-", "\uff11\uff0c\uff15", "1"], {}, [-5.25, 1.5, 1]),
        (JSON, ["\uff10\uff17", "1", "2"], {}, ["\uff10\uff17", "1", "2"]),
        (JSON, ["1", "2", "about 3"], {}, [1, 2, "about 3"]),
        (JSON, ["+4930123", "555 123 456", "12E34"], {}, ["+4930123", "555 123 456", "12E34"]),
        (JSON, ["3.120.400", "1.100.200"], {"delimiter": ","}, ["3.120.400", "1.100.200"]),
        (JSON, ["3.120.400", "1.100"], {"delimiter": "\t"}, ["3.120.400", "1.100"]),
        (JSON, ["3.120.400", "1.100.200", "1.2.3"], {}, ["3.120.400", "1.100.200", "1.2.3"]),
        (JSON, ["1.10", "1.9", "1.2.3"], {"delimiter": ","}, ["1.10", "1.9", "1.2.3"]),
        (JSON, ["3.120.400", "1.100"], {}, [3120400, 1100]),
        (JSON, ["3.120.400"], {"delimiter": ",", "decimal": ","}, [3120400]),
        (int, ["3.120.400", "1.100"], {"delimiter": ","}, [3120400, 1100]),
        (JSON, ["192.168.100.200"], {"decimal": ","}, ["192.168.100.200"]),
        (JSON, ['"1,2"', '"3,4,5"', "6"], {"delimiter": ","}, ["1,2", "3,4,5", "6"]),
        (JSON, ["13.02.2024 8:00"], {}, ["2024-02-13T08:00:00"]),
        (JSON, ["01/02/2024"], {"dates": "text"}, ["01/02/2024"]),
    ],
)
def test_cells(annotation, cells, options, values):
    for copies in (1, 5):  # one by one, and as a column
        assert column(annotation, *cells * copies, **options) == (values * copies, [])


@pytest.mark.parametrize(
    ("annotation", "cell", "delimiter", "said"),
    [
        (float, "1.234", ";", "decimal='.' for 1.234, or decimal=',' for 1234"),
        (JSON, "1,234", ";", "'1,234' is ambiguous"),
        (int, '"1,234"', ",", "'1,234' is ambiguous"),
        (date, "01/02/2024", ",", "dates=dmy for 2024-02-01, dates=mdy for 2024-01-02"),
        (JSON, "01/02/2024", ",", "dates=text"),
        (date, "45323", ",", "ambiguous"),
        (int, "1.23457E+15", ",", "lost digits"),
        (float, "(5.25)", ",", "'(5.25)'"),
        (int, "NA", ",", "'NA'"),
        (int, "", ",", "expected int"),
    ],
)
def test_a_doubtful_cell_is_a_bad_record(annotation, cell, delimiter, said):
    values, reasons = column(annotation, *[cell] * 6, delimiter=delimiter)
    assert (values, len(reasons)) == ([], 6)
    assert said in reasons[0]


@pytest.mark.parametrize(
    ("row", "value"),
    [
        ("1.659;2,5", 1659),
        ("1,659;2,5", 1.659),
        ("1.659;2.5", 1.659),
        ("1,659;2.5", None),
        ('"1,659",2.5', 1659),
        ('1.659,"2,5"', None),
    ],
)
def test_what_another_column_tells_about_the_decimal_mark(row, value):
    found = read(("a;b\n" if ";" in row else "a,b\n") + row)
    assert found.contents[0]["a"] == value if value else "ambiguous" in found.reason


def test_a_long_quoted_cell_does_not_confuse_the_header():
    note = "a;b;c;d\n" * 50
    assert read(f'n,note\n1,"{note}"\n').contents == [{"n": 1, "note": note}]


def test_a_header_beyond_the_end_is_an_error():
    with pytest.raises(ConnectorFailed, match="ends before line 5"):
        read("a,b\n1,2\n", header=5)


def test_later_rows_settle_what_was_ambiguous():
    data = "a;day\n1,234;01/02/2024\n2,5;13/02/2024\n1,234;01/02/2024\n"
    found = read(data, cuts=[data.index("2,5"), data.rindex("1,234")], resumes=True)
    assert (found.bad_lines, found.contents[-1]) == ([2], {"a": 1.234, "day": "2024-02-01"})


@pytest.mark.parametrize(
    ("row", "said"),
    [
        ("3,Zed,1", "has 3 cells, and the header in line 1 has 4; give the option ragged"),
        ("3,Zed, Inc,1,true", "has 5 cells"),
        ('3,"Zed,1,true', "not closed"),
        ('3,"Zed"s,1,true', "not closed"),
        ("Total,,1247.5,", "totals=true"),
    ],
)
@pytest.mark.parametrize("type", [Order, JSON])
def test_a_bad_row_keeps_its_bytes_and_line(row, said, type):
    found = read(CLEAN + row + '\n4,"Last",1,true\n', type)
    assert (found.rows, found.bad[0][1:3]) == ([1, 2, 4], (4, row.encode()))
    assert said in found.reason


def test_a_row_of_units_is_no_record():
    found = read("name,weight\n,kg\na,1\nb,2\n")
    assert (found.contents[0], found.bad_lines) == ({"name": "a", "weight": 1}, [2])


def test_a_company_may_be_called_total():
    assert read("name,city,price\nAcme,Rome,1\nTotal,Paris,2\n").rows == [1, 2]


def test_missing_and_empty_cells_have_defaults():
    cls = make_dataclass("Row", [("a", int), ("b", int, 7), ("c", int, 8)])
    assert read("a,b\n1,\n2\n", cls, ragged=True).contents == [cls(1), cls(2)]


def test_a_missing_column_is_named_with_those_that_are_there():
    reason = read("id,name\n1,a\n", Order).reason
    assert reason == "the file has no column 'order_id'; its columns are id, name"


def test_repeated_and_missing_names():
    data = "a,,a,a_2\n1,2,3,4\n"
    assert read(data).contents == [{"a": 1, "column_2": 2, "a_3": 3, "a_2": 4}]
    assert "columns 1 and 3" in read(data, make_dataclass("Row", [("a", int)])).reason


def test_a_file_without_a_header():
    with pytest.raises(ConnectorFailed, match=r"line 1 has '1' .* columns=NAME"):
        read("1,a\n2,b\n")
    assert read("1,a\n", columns="n,s").contents == [{"n": 1, "s": "a"}]
    assert read("1,a\n", header=0).contents == [{"column_1": 1, "column_2": "a"}]
    assert read("x,y\n1,a\n", header=1, columns=["n", "s"]).contents == [{"n": 1, "s": "a"}]


def test_a_delimiter_in_the_cells_does_not_win():
    assert read("n,tags\n1,a;b;c\n2,d;e;f\n").contents[0] == {"n": 1, "tags": "a;b;c"}
    assert read("a, b;c\n1,5;2,5\n").contents == [{"a, b": 1.5, "c": 2.5}]
    with pytest.raises(ConnectorFailed, match="line 1 has '1'"):
        read("1;2,5;a\n2;3,5;b\n")


def test_years_may_be_names():
    assert read("country,2019\nFR,1\n").contents == [{"country": "FR", "2019": 1}]


def test_one_column_with_commas_is_not_taken_for_a_title():
    assert read("name\nSmith, John\nDoe, Jane\n").bad_lines == [2, 3]


def test_validators_and_aliases_get_their_cells():
    class Row(pydantic.BaseModel):
        order_id: int = pydantic.Field(alias="Nr")
        price: float

        @pydantic.field_validator("price", mode="before")
        @classmethod
        def _without_unit(cls, value):
            return str(value).removesuffix(" kg")

    assert read("NR,price\n1,2.5 kg\n", Row).contents == [Row(Nr=1, price=2.5)]


@pytest.mark.parametrize("option", [{"delimiter": "ab"}, {"encoding": "zip"}, {"dates": "ymd"}])
def test_bad_options_are_refused(option):
    with pytest.raises(msgspec.ValidationError, match=next(iter(option))):
        msgspec.convert(option, ReadOptions)
