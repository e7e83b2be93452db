"""Programs that tests need beside Python, and the page in a real Chromium."""

import os
import re
import shutil
from contextlib import contextmanager

import pytest
from http_for_tests import KEY


def program(name):
    """Its path. Without it a test is skipped, but never in continuous integration."""
    if (path := shutil.which(name)) is None:
        (pytest.fail if os.environ.get("CI") else pytest.skip)(f"{name} is not installed")
    return path


@contextmanager
def chromium():
    """The system's, driven by Playwright. It resolves no name, so it reaches only loopback."""
    from playwright.sync_api import sync_playwright

    arguments = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server"]
    path = program("chromium")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=path, args=arguments)
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def opened(browser, url, credential=KEY, **options):
    """It fails if a script raises, breaks the page's policy, or asks another site."""
    with browser.new_context(reduced_motion="reduce", **options) as context:
        page, faults = context.new_page(), []
        page.on("pageerror", lambda error: faults.append(error.stack))
        page.on("dialog", lambda dialog: (faults.append(dialog.message), dialog.dismiss()))
        page.on("console", lambda said: "Security" in said.text and faults.append(said.text))
        page.on("request", lambda e: e.url.startswith(url.split("#")[0]) or faults.append(e.url))
        page.goto(url)
        if credential:
            page.get_by_label("Key or token").fill(credential)
            page.keyboard.press("Enter")
        yield page
        assert not faults


def card(page, name):
    return page.get_by_role("button", name=re.compile(f"^{name}"))


def open_tab(page, name, tab):
    card(page, name).click()
    page.get_by_role("tab", name=tab).click()


def column_of(page, locator):
    """The heading of the column over which something is drawn."""
    x = locator.bounding_box()["x"]
    columns = [each for each in page.locator(".column").all() if each.bounding_box()["x"] <= x]
    return columns[-1].locator("b").inner_text()
