"""Flask below a prefix, with and without knowing it, and httpx with its cookie jar."""

from lab import Lab, Way, scenario

RECIPE = "An application below a prefix"
PREFIX = "/shop"


def start(lab: Lab) -> list[int]:
    port = lab.port()
    lab.start("gunicorn", "gunicorn", "--bind", f"127.0.0.1:{port}", "--threads=4", "--keep-alive=600", "--timeout=0", "flask_site")
    lab.wait(port, "/account/")
    return [port]


def visit(way: Way, base: str) -> dict[str, object]:
    with way.client(follow_redirects=True) as client:
        steps = {
            "login": client.post(f"{base}/login", data={"user": "ada"}),
            "login with an absolute URL": client.post(f"{base}/login", data={"user": "ada", "absolute": "yes"}),
            "without the slash": client.get(f"{base}/account"),
            "logout": client.get(f"{base}/logout"),
        }
    seen = {}
    for name, response in steps.items():
        page = response.json() if response.status_code == 200 else {}
        seen[name] = response.status_code, way.local(response.url), page.get("user"), page.get("theme")
    return seen


@scenario
def redirects_and_cookies_stay_below_the_prefix(way: Way) -> object:
    return visit(way, "")


@scenario
def application_that_knows_its_prefix_does_not_get_it_twice(way: Way) -> object:
    with way.client() as client:
        return visit(way, "/aware") | {"link": way.local(client.get("/aware/account/").json()["link"])}


@scenario
def redirect_to_another_site(way: Way) -> object:
    with way.client() as client:
        return client.get("/pay").headers["location"]
