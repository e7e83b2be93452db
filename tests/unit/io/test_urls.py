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


def test_variables_inside_options_are_expanded_once_and_scrubbed(monkeypatch):
    monkeypatch.setenv("WORD", "zebra-${N}")
    monkeypatch.setenv("N", "1")
    url = Url.parse("s3://a/b", more={"x": ["${WORD}", 2]}, n="${N}").expanded().expanded()
    assert url.options == {"more": {"x": ["zebra-${N}", 2]}, "n": "1"}
    assert url.scrubbed("401 for zebra-${N}") == "401 for ***"


@pytest.mark.parametrize(
    "options",
    [
        {"access_key_id": "antelope"},
        {"storage": {"azure_storage_account_key": "antelope"}},
        {"headers": {"X-Own": "Bearer antelope"}},
        {"headers.X-Own": "antelope"},
    ],
)
def test_keys_and_headers_are_scrubbed(options):
    assert Url.parse("s3://a/b", **options).scrubbed("an antelope") == "an ***"


def test_the_path_and_query_of_http_are_kept_and_hidden():
    url = Url.parse("https://a/b@c/%2f?sig=antelope&rate=a+b", rate=1)
    assert (url.path, url.options) == ("b@c/%2f?sig=antelope&rate=a+b", {"rate": 1})
    assert (str(url), url.scrubbed("an antelope")) == ("https://a/***", "an ***")
    assert url.identity != Url.parse("https://a/other").identity


def test_a_variable_may_hold_the_whole_url(monkeypatch):
    url = Url.parse("${WHERE}", table="t")
    monkeypatch.setenv("WHERE", "postgresql://ada:zebra@a/shop?x=1\n")
    assert str(url) == "${WHERE}?table=t"
    assert url.expanded() == Url.parse("postgresql://ada:zebra@a/shop?x=1&table=t")
    monkeypatch.setenv("WHERE", "zebra")
    with pytest.raises(InvalidOption, match=r"^\$\{WHERE\} must hold a server's URL"):
        url.expanded()
