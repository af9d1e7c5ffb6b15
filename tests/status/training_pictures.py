#!/usr/bin/env python3
"""A browser shows the cause of a hung, a diverged and a slow run without scrolling. `make test-page` runs it.

--screenshots docs/_static writes the pictures of docs/operate/status.md.
"""

import argparse
import contextlib
import pathlib
import tempfile
import time

from page_test import Page
from playwright.sync_api import sync_playwright
from run import Run

CASES = {
    "sound": r"^Round \d+ ended .* 3 contributors and a median loss",
    "diverged": "The run has diverged: every contribution",
    "slow": r"\(seoul\) slows the run: with its pauses",
    "hung": r"Round \d+ is overdue: no program has made a step",
}


def check(page, cause):
    page.says("#summary", cause, 60)
    page.says("#answers", "(?s)Does it learn.*of 20000.*Does each machine help.*saved a checkpoint")
    page.says("#curves", r"(?s)median loss.*\d\d:\d\d")
    for part in ("#summary", "#answers", "#curves", "#members"):
        box = page.page.locator(part).bounding_box()
        assert box["y"] + box["height"] <= 720, f"{part} needs scrolling"
    assert not page.errors + page.foreign


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=lambda path: pathlib.Path(path).resolve(), default="build")
    parser.add_argument("--screenshots", type=pathlib.Path)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, sync_playwright() as playwright, contextlib.ExitStack() as stack:
        runs = {case: stack.enter_context(contextlib.closing(Run(options.build, f"{folder}/{case}"))) for case in CASES}
        for case, run in runs.items():
            for name in ("lyon", "ohio", "seoul"):
                run.add_trainer(name, case)
        time.sleep(90)  # for the curves
        browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        for case, cause in CASES.items():
            check(page := Page(browser, runs[case].url, 1280, 720), cause)
            if options.screenshots:
                page.page.screenshot(path=options.screenshots / f"status-{case}.png")
            page.page.close()
    print("the page shows each cause without scrolling")


if __name__ == "__main__":
    main()
