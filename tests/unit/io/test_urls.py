import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Struct

from activebroker.core.errors import InvalidOption
from activebroker.io import Url


class Options(Struct):
    follow: bool = False
    window: int = 1


def test_a_url_has_parts_and_options():
    url = Url.parse("MQTT://ada:p%40ss@a:1,b/x/{y}/#?window=3&follow", follow=False)
    assert (url.scheme, url.host, url.path) == ("mqtt", "a:1,b", "x/{y}/#")
    assert (url.user, url.password, url.settings(Options)) == ("ada", "p@ss", Options(False, 3))


@pytest.mark.parametrize("path", ["-", "a?b.csv", "100%.csv", r"C:\data\a.csv", "logs/*.jsonl"])
def test_a_path_stays_as_it_is(path):
    assert Url.parse(path) == Url("file", path=path)


def test_options_that_do_not_fit_are_named():
    with pytest.raises(InvalidOption, match=r"no option 'folow'. Did you mean 'follow'"):
        Url.parse("a.csv", folow=True).settings(Options)
    with pytest.raises(InvalidOption, match="for the option `window`"):
        Url.parse("a.csv", window="many").settings(Options)


def test_variables_are_those_of_the_place(monkeypatch):
    url = Url.parse("kafka://ada:${WORD}@${HOSTS}/orders?ssl.key.password=${WORD}")
    with pytest.raises(InvalidOption, match="WORD is not set"):
        url.expanded()
    monkeypatch.setenv("WORD", "a/b")
    monkeypatch.setenv("HOSTS", "a:1")
    assert url.expanded() == Url(
        "kafka", "a:1", "orders", "ada", "a/b", {"ssl.key.password": "a/b"}
    )


@given(st.text("19/?@:#%&=+,[]", max_size=4), st.sampled_from(["ada:", ""]))
def test_no_password_shows_however_it_is_written(odd, user):
    try:
        url = Url.parse(f"kafka://{user}{odd}zebra{odd}@127.0.0.1:9092/orders")
        shown = f"{url} {url!r} {url.settings(Options, passing=True)}"
    except InvalidOption as error:
        shown = str(error)
    assert "zebra" not in shown


def test_secrets_in_options_are_scrubbed():
    url = Url.parse("kafka://a/b?registry=http://ada:zebra@c/d&sasl.password=okapi&user=a@b.c")
    assert url.scrubbed("zebra, okapi and a@b.c") == "***, *** and a@b.c"
