"""The configurations of the contenders. Each proxy runs in the first zone, checks its servers, and retries a failed GET once."""

import json

import envoy
from zone_servers import LOCAL, ZONES

CONTENDERS = {"zones": "Bellwether", "no-zones": "Bellwether, `zone_aware: false`", "envoy": "Envoy"}
#: The zone and the port of each server.
Endpoints = list[tuple[str, int]]


def for_bellwether(port: int, endpoints: Endpoints, is_zone_aware: bool) -> str:
    cluster: envoy.Keys = {
        "endpoints": [{"address": f"127.0.0.1:{number}", "zone": zone} for zone, number in endpoints],
        "health_check": {"path": "/healthz", "interval": "1s", "timeout": "1s", "unhealthy_threshold": 2},
    }
    if not is_zone_aware:
        cluster["load_balancing"] = {"zone_aware": False}
    return json.dumps(
        {
            "listeners": {"web": f"127.0.0.1:{port}"},
            "routes": [{"cluster": "app"}],
            "clusters": {"app": cluster},
            "runtime": {"zone": LOCAL, "worker_threads": 1},
            "admin": "off",
        }
    )


def zoned_cluster(name: str, endpoints: Endpoints) -> envoy.Keys:
    localities = [
        {"locality": {"zone": zone}, "lb_endpoints": [envoy.endpoint("127.0.0.1", port) for place, port in endpoints if place == zone]}
        for zone in ZONES
    ]
    return {"name": name, "load_assignment": {"cluster_name": name, "endpoints": localities}}


def for_envoy(port: int, endpoints: Endpoints) -> str:
    check = {"http_health_check": {"path": "/healthz"}, "interval": "1s", "no_traffic_interval": "1s", "timeout": "1s"}
    app = zoned_cluster("app", endpoints) | {
        "lb_policy": "LEAST_REQUEST",
        "health_checks": [check | {"unhealthy_threshold": 2, "healthy_threshold": 2}],
        # By default, Envoy would eject none of six endpoints.
        "outlier_detection": {"max_ejection_percent": 50},
    }
    # Envoy compares the zones of the servers with those of the callers, and sends nothing to this cluster.
    callers = zoned_cluster("callers", list(dict(endpoints).items()))
    other_host = envoy.extension("retry.host.previous_hosts.v3.PreviousHostsPredicate")
    routes = [
        envoy.route("/", "app", {"retry_policy": {"retry_on": when, "retry_host_predicate": [other_host]}}, method)
        for when, method in [("5xx", "GET"), ("connect-failure", None)]
    ]
    placement = {"node": {"locality": {"zone": LOCAL}}, "cluster_manager": {"local_cluster_name": "callers"}}
    return json.dumps(json.loads(envoy.bootstrap(port, routes, [callers, app])) | placement)
