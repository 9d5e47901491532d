"""Vite's development server with 400 modules, in Chromium."""

from lab import NODE_MODULES, Lab, Way, browser_scenario, until

RECIPE = "Vite"
MODULES = range(400)


def start(lab: Lab) -> list[int]:
    port = lab.port()
    lab.write("site/index.html", '<!doctype html><p id="sum"></p><p id="label"></p><script type="module" src="/main.js"></script>')
    for number in MODULES:
        lab.write(f"site/parts/[{number}].js", f"export default {number};")
    imports = "".join(f"import part{number} from './parts/[{number}].js';\n" for number in MODULES)
    lab.write("site/main.js", f"{imports}import './label.js';\nsum.textContent = {' + '.join(f'part{number}' for number in MODULES)};")
    set_label(lab, "first")
    lab.start("vite", "node", NODE_MODULES / "vite/bin/vite.js", "site", "--host=127.0.0.1", f"--port={port}", "--strictPort")
    lab.wait(port)
    return [port]


def set_label(lab: Lab, text: str) -> None:
    lab.write("site/label.js", f"label.textContent = '{text}'; import.meta.hot.accept();")


@browser_scenario
def page_loads_and_loads_again_from_the_cache(way: Way) -> object:
    return [way.visit("/").text("#sum") for _ in range(2)]


@browser_scenario
def hot_update_keeps_the_page(way: Way) -> object:
    way.browser.console()
    browser = way.visit("/")
    messages = []
    until(lambda: messages.extend(browser.console()) or any("[vite] connected" in message for message in messages))
    browser.run("window.kept = true")
    set_label(way.lab, f"changed for {way.name}")
    browser.shows("#label", f"changed for {way.name}")
    # If the WebSocket fails, Vite goes past the proxy, and says so.
    return browser.run("window.kept"), [message for message in messages if "websocket" in message.lower()]
