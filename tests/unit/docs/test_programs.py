"""Programs in docs/ run, and print what stands below them."""

import re
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from snippets_for_tests import DOCS, PROGRAM, WITH_SERVER, run_snippet

PAGES = sorted(DOCS.rglob("*.md"))
RUN_ELSEWHERE = [test for page in PAGES for test, *_ in WITH_SERVER.findall(page.read_text())]


def marks_of(page: Path, program: str) -> list[pytest.MarkDecorator]:
    if page.stem.startswith("spark"):
        whole_jobs = [pytest.mark.slow] * (page.stem == "spark-pipelines")
        return [pytest.mark.spark, pytest.mark.timeout(300), *whole_jobs]
    return [pytest.mark.slow] if "sklearn" in program else []  # its import takes seconds


PROGRAMS = [
    pytest.param(
        *found,
        id=f"{page.relative_to(DOCS).with_suffix('').as_posix()}, {number}",
        marks=marks_of(page, found[0]),
    )
    for page in PAGES
    for number, found in enumerate(PROGRAM.findall(WITH_SERVER.sub("", page.read_text())), 1)
]


class SlowRisks(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        time.sleep(0.05 * len(self.path))
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n%d" % len(self.path))


@pytest.fixture
def risk_service(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with ThreadingHTTPServer(("127.0.0.1", 0), SlowRisks) as server:
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        monkeypatch.setenv("RISK_SERVICE", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        yield
        server.shutdown()


@pytest.mark.usefixtures("risk_service")
@pytest.mark.parametrize(("program", "printed"), PROGRAMS)
def test_a_program_prints_what_its_page_says(
    program: str, printed: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch
) -> None:
    monkeypatch.chdir(tmp_path)
    run_snippet(program, tmp_path)
    assert capsys.readouterr().out == printed


def test_every_program_says_what_it_prints() -> None:
    count = sum(page.read_text().count("```python") for page in PAGES)
    assert len(PROGRAMS) + len(RUN_ELSEWHERE) == count


def test_a_program_that_needs_a_server_names_its_test() -> None:
    for test in RUN_ELSEWHERE:
        assert re.search(r"run_recipe\(|WITH_SERVER\.findall\(", (DOCS.parent / test).read_text())


def test_each_recipe_is_one_program_of_at_most_25_lines() -> None:
    _, *recipes = re.split(r"^## ", (DOCS / "guide" / "recipes.md").read_text(), flags=re.MULTILINE)
    assert recipes
    for recipe in recipes:
        ((program, _),) = PROGRAM.findall(recipe)
        assert len(program.splitlines()) <= 25, recipe.partition("\n")[0]
