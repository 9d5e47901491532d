"""Prometheus below a prefix, with promtool, curl and Chromium."""

from lab import Lab, Way, browser_scenario, scenario

RECIPE = "Prometheus"
PREFIX = "/prom"
# The pages of an instance that knows its prefix do not work without it, so the direct way leads to a second one.
DIRECT = 1
QUERY = 'label_replace(vector(6*7),"job","a|b{c}","","")'


def start(lab: Lab) -> list[int]:
    ports = {"prefixed": lab.port(), "plain": lab.port()}
    for name, port in ports.items():
        options = ["--web.external-url=https://shop.example/prom/", "--web.route-prefix=/"] if name == "prefixed" else []
        lab.start(name, "prometheus", "--config.file", lab.write("prometheus.yaml", "{}"), f"--storage.tsdb.path={name}",
                  f"--web.listen-address=127.0.0.1:{port}", *options)
        lab.wait(port, "/-/ready")
    return list(ports.values())


@scenario
def queries_of_promtool(way: Way) -> object:
    def promtool(kind: str, *words: str) -> str:
        return way.lab.run("promtool", "query", kind, *words, way.url, QUERY, SSL_CERT_FILE=str(way.lab.certificate))

    return promtool("instant", "--time=1000"), promtool("range", "--start=1000", "--end=1003", "--step=1s")


@scenario
def queries_as_typed_for_curl(way: Way) -> object:
    return {query: way.curl(f"/api/v1/query?time=1000&query={query}", "--compressed") for query in (QUERY, 'up{job="a"}[5m]', "up{")}


@scenario
def start_page_redirects(way: Way) -> object:
    with way.client(follow_redirects=True) as client:
        responses = {url: client.get(way.url + url).raise_for_status() for url in ("", "/")}
    return {f"BASE{url}": way.local(response.url) for url, response in responses.items()}


@browser_scenario
def query_in_the_web_page(way: Way) -> object:
    browser = way.visit("/classic/graph?g0.expr=vector(6*7)&g0.tab=1")
    browser.shows(".console_table", "42")
    return browser.text(".console_table"), way.local(browser.run("document.querySelector('a.nav-link[href$=alerts]').href"))
