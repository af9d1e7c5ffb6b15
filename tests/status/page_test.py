#!/usr/bin/env python3
"""The status page in a browser, while a run of four meets faults: `make test-page` installs the browser and runs it.

Checks what the page says and how soon, that names of peers are shown as text, that nothing is loaded from elsewhere, and that the page fits a phone.
Writes screenshots with --screenshots FOLDER.
"""

import argparse
import contextlib
import pathlib
import re
import signal
import sys
import tempfile
import time

from playwright.sync_api import sync_playwright
from run import Run

BLAME_SECONDS = 4


class Page:
    def __init__(self, browser, url, width, height, scheme="light"):
        self.page = browser.new_context(viewport={"width": width, "height": height}, color_scheme=scheme).new_page()
        self.foreign, self.errors = [], []
        self.page.on("request", lambda request: self.foreign.append(request.url) if not request.url.startswith((url, "data:")) else None)
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.goto(url)

    def says(self, selector, pattern, seconds=15):
        """Waits for the text, and returns how long that took."""
        start = time.monotonic()
        text = ""
        while time.monotonic() - start < seconds:
            text = self.page.locator(selector).inner_text()
            if re.search(pattern, text):
                return time.monotonic() - start
            time.sleep(0.1)
        sys.exit(f"{selector} does not say {pattern!r} within {seconds} s, but: {text}")


def check(run, browser, screenshots):
    page = Page(browser, run.url, 1280, 800)
    page.says("#summary", "No peer has joined yet")
    for name in ("alpha", "beta", "<img src=x onerror=alert(1)>", "delta"):
        run.add(name)
        time.sleep(0.5)
    page.says("#summary", r"4 members: .* operations/s", 30)
    page.says("#members", "<img src=x onerror=alert")
    assert page.page.locator("#members img").count() == 0, "a name became markup"
    page.says("#curves", "loss", 20)
    time.sleep(20)  # the curves need a few samples
    if screenshots:
        page.page.screenshot(path=screenshots / "status-training.png")

    run.peers["beta"].send_signal(signal.SIGSTOP)
    took = page.says("#summary", r"Peer \d+ at .* (does not answer|holds the others up)", BLAME_SECONDS)
    print(f"a stopped peer is blamed after {took:.1f} s")
    time.sleep(1.5)
    if screenshots:
        page.page.screenshot(path=screenshots / "status-stalled.png")
        phone = Page(browser, run.url, 390, 800, "dark")
        phone.says("#summary", "Peer")
        phone.page.screenshot(path=screenshots / "status-phone.png")
        assert phone.page.evaluate("document.documentElement.scrollWidth") == 390, "the page is wider than a phone"
    run.peers["beta"].send_signal(signal.SIGCONT)
    page.says("#summary", "4 members: ", 10)

    run.peers["delta"].kill()
    print(f"a killed peer is gone after {page.says('#summary', '3 members: ', 10):.1f} s")
    page.says("#events", r"was lost")
    run.add("late")
    page.says("#summary", "4 members: ", 20)

    run.master.kill()
    page.says("#summary", "The master does not answer", 5)
    run.start_master()
    page.says("#summary", "4 members: ", 20)
    page.says("#events", "takes the place of one that ended")

    page.page.get_by_role("button", name=re.compile("^Drain .*alpha")).click()
    page.page.get_by_label("Join string or token").fill("x" * 22)
    page.page.get_by_role("button", name="Yes").click()
    page.says("#outcome", "token")
    page.page.get_by_label("Join string or token").fill(run.admin())
    page.page.get_by_role("button", name="Yes").click()
    print(f"a drained peer is gone after {page.says('#summary', '3 members: ', 10):.1f} s")
    page.says("#events", r"token \w+ has asked peer 1 to leave the run")
    assert run.peers["alpha"].wait(5) == 0
    assert not page.foreign, f"the page loads {page.foreign}"
    assert not page.errors, page.errors
    unnamed = page.page.evaluate("[...document.querySelectorAll('section, [role=img], ol')].filter(e => !e.hidden && !e.ariaLabel && !e.getAttribute('aria-labelledby')).length")
    assert unnamed == 0, f"{unnamed} parts of the page have no accessible name"


def check_orders(run, browser, screenshots):
    page = Page(browser, run.url, 1280, 800)

    def press(name):
        page.page.get_by_role("button", name=name).click()
        page.page.get_by_label("Join string or token").fill(run.admin())
        page.page.get_by_role("button", name="Yes").click()

    for name in ("lyon", "ohio"):
        run.add_trainer(name, "sound")
    page.says("#summary", "2 contributors", 90)
    press("Save")
    page.says("#order", r"saved at step \d+: 2 of 2")
    run.peers["ohio"].send_signal(signal.SIGSTOP)
    press("Pause")
    page.says("#order", r"\(ohio\) has not answered")
    run.peers["ohio"].kill()
    page.says("#order", r"has failed at peer \d \(ohio\)")
    page.says("#summary", "The run is paused at step")
    if screenshots:
        page.page.screenshot(path=screenshots / "status-paused.png", full_page=True)
    run.add_trainer("seoul", "sound")
    page.says("#summary", "1 contributor", 90)
    press("Finish")
    page.says("#order", "finished at step")
    assert not page.errors, page.errors


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", type=lambda path: pathlib.Path(path).resolve(), default="build")
    parser.add_argument("--screenshots", type=pathlib.Path)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        for part in (check, check_orders):
            with contextlib.closing(Run(options.build, f"{folder}/{part.__name__}")) as run:
                part(run, browser, options.screenshots)
        browser.close()
    print("the page says what happens")


if __name__ == "__main__":
    main()
