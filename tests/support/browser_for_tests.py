"""Programs that tests need beside Python, and a real Chromium."""

import os
import shutil
from contextlib import contextmanager

import pytest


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
