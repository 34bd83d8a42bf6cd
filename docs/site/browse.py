#!/usr/bin/env python3
"""Opens the built site in Chromium, and uses its pictures, its navigation and its search.

Screenshots go to target/site. The environment variable CHROMIUM names another browser than `chromium`.
"""

import os
import shutil
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

BOOK = Path(__file__).resolve().parents[2] / "target/site"
OFFLINE = ["--disable-quic", "--disable-background-networking", "--disable-component-update"]


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


def browse(page, address):
    heading = page.locator("main h1")
    page.goto(address)
    expect(heading).to_have_text("kevy")
    widths = page.locator("main img").evaluate_all("all => all.map(image => image.naturalWidth)")
    assert len(widths) >= 2 and all(widths), f"a picture is missing: {widths}"
    page.screenshot(path=BOOK / "front.png", full_page=True)

    page.locator("nav.sidebar").get_by_role("link", name="Set up a group that fails over").click()
    expect(heading).to_have_text("Set up a group that fails over")
    page.screenshot(path=BOOK / "guide.png")
    page.locator("main").get_by_role("link", name="Groups and failover").click()
    expect(heading).to_have_text("Groups and failover")

    page.get_by_label("Toggle Searchbar").click()
    page.locator("#mdbook-searchbar").press_sequentially("NOREPLICAS quorum")
    result = page.locator("#mdbook-searchresults a", has_text="Troubleshooting").first
    expect(result).to_be_visible()
    page.screenshot(path=BOOK / "search.png")
    result.click()
    expect(heading).to_have_text("Troubleshooting")


def main():
    chromium = shutil.which(os.environ.get("CHROMIUM", "chromium"))
    if not chromium:
        sys.exit("This needs Chromium: apt install chromium")
    server = ThreadingHTTPServer(("127.0.0.1", 0), partial(QuietHandler, directory=BOOK / "html"))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    faults = []
    with sync_playwright() as playwright:
        # Chromium does not start as root with its sandbox.
        browser = playwright.chromium.launch(executable_path=chromium, args=OFFLINE, chromium_sandbox=os.geteuid() != 0)
        page = browser.new_page(viewport={"width": 1300, "height": 900})
        expect.set_options(timeout=30_000)
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("response", lambda reply: reply.status >= 400 and faults.append(reply.url))
        browse(page, f"http://127.0.0.1:{server.server_port}/")
        browser.close()
    if faults:
        sys.exit("\n".join(faults))
    print("The pictures, the navigation and the search work.")


if __name__ == "__main__":
    main()
