"""Headless Chromium, controlled through the DevTools protocol on a pipe."""

import base64
import contextlib
import json
import os
import subprocess
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

FLAGS = [
    "--headless",
    "--disable-gpu",
    "--hide-scrollbars",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--remote-debugging-pipe",
]


class Browser:
    """A current tab, and all messages of the consoles, including those of the browser itself."""

    def __init__(self, program: str, profile: Path, more_flags: Iterable[str] = ()) -> None:
        flags = [*FLAGS, *more_flags, f"--user-data-dir={profile}", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
        # Chromium expects the pipe at the descriptors 3 and 4.
        command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh", program, *flags, "about:blank"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.received, self.number = b"", 0
        self.messages: list[str] = []
        self.session: dict[str, str] = {}
        self.open_tab()

    def open_tab(self) -> dict[str, str]:
        """Opens a tab and makes it the current one. Assign the result to `session` to return to it later."""
        self.session = {}
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)
        for domain in ("Log", "Runtime", "Page"):
            self.call(f"{domain}.enable")
        return self.session

    def call(self, method: str, **params: Any) -> Any:
        self.number += 1
        self.process.stdin.write(json.dumps({"id": self.number, "method": method, "params": params, **self.session}).encode() + b"\0")
        while True:
            while b"\0" not in self.received:
                chunk = self.process.stdout.read(1 << 20)
                assert chunk, "Chromium has ended"
                self.received += chunk
            text, self.received = self.received.split(b"\0", 1)
            message = json.loads(text)
            if message.get("id") == self.number:
                assert "result" in message, message
                return message["result"]
            if message.get("method") == "Log.entryAdded":
                self.messages.append(message["params"]["entry"]["text"])
            elif message.get("method") in ("Runtime.consoleAPICalled", "Runtime.exceptionThrown"):
                self.messages.append(json.dumps(message["params"]))

    def run(self, script: str) -> Any:
        result = self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def text(self, selector: str) -> str:
        return self.run(f"document.querySelector({json.dumps(selector)})?.innerText ?? ''")

    def shows(self, selector: str, part: str) -> None:
        deadline = time.monotonic() + 120
        while part not in self.text(selector):
            assert time.monotonic() < deadline, f"no {part!r} in {selector}: {self.text('body')}\n{self.messages}"
            time.sleep(0.2)

    def submit(self, selector: str, text: str) -> None:
        self.run(f"{{ const e = document.querySelector('{selector}'); e.value = {json.dumps(text)}; e.form.requestSubmit() }}")

    @contextlib.contextmanager
    def navigation(self) -> Iterator[None]:
        """Waits for the page to which the block leads."""
        self.run("window.leaving = true")
        yield
        deadline = time.monotonic() + 180
        while True:
            # Chromium refuses scripts while it changes the page.
            with contextlib.suppress(AssertionError):
                if self.run("!window.leaving && document.readyState === 'complete'"):
                    return
            assert time.monotonic() < deadline, f"no next page: {self.messages}"
            time.sleep(0.1)

    def send_form(self, selector: str, text: str) -> None:
        """Fills in a field, sends its form, and waits for the next page."""
        with self.navigation():
            self.submit(selector, text)

    def console(self) -> list[str]:
        """Returns the messages since the last call."""
        self.run("0")
        messages, self.messages = self.messages, []
        return messages

    def resize(self, width: int, scheme: str) -> None:
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.run("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")

    def screenshot(self, path: Path) -> None:
        path.write_bytes(base64.b64decode(self.call("Page.captureScreenshot", captureBeyondViewport=True)["data"]))

    def close(self) -> None:
        self.process.terminate()
        self.process.wait()
