"""The traffic reports of simulated sidecars, in the form of src/remote/link/traffic."""

import itertools

from api_server import Json

BOUNDS = [0, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 75_000, 100_000, 250_000, 500_000]


def report(services: list[str]) -> Json:
    """The pod calls these Services, and has as many callers and outside hosts. The first Service fails, so there is a cause to find."""
    latency = [[lower, upper, 100] for lower, upper in itertools.pairwise(BOUNDS)]

    def calls(service: str) -> Json:
        outcomes = {"requests": 1000, "failed": 500 if service == services[0] else 2}
        activity = {"recent": {"outcomes": outcomes, "retries": 3, "latency": latency}}
        return {"service": service, "port": 80, "protocol": "http", "activity": activity, "verdict": "failing" if service == services[0] else "fine"}

    problem = {"cause": "requests_fail", "state": "refusing"} | dict.fromkeys(["effect", "title", "why", "does", "you"], "x" * 100)
    return {"seconds": 10, "outbound": [calls(service) for service in services], "problems": [[services[0], problem]],
            "has_verdicts": True, "outside": [[f"api-{number}.partner.example", 443] for number in range(len(services))],
            "inbound": [{"peer": peer, "port": 8080, "activity": {"recent": {"outcomes": {"requests": 1000}}}} for peer in services]}
