"""Incidents that users notice for a minute, and events that must wake nobody.

A scenario configures its lab, and yields. It goes on once the proxy has had healthy traffic for a while.
"""

import asyncio
import contextlib
import signal
from asyncio import sleep

from lab import WEB, ask

#: How long an incident lasts.
MINUTE = 60
#: How long a restart or a failover takes.
MOMENT = 10
#: How long other events last, which is enough to page if the rules take them for an incident.
LONG = 110

ALL = {}


def kind(name):
    def register(scenario):
        ALL[scenario.__name__] = name, scenario
        return scenario

    return register


incident = kind("incident")
#: Clients lose requests for a moment at most.
routine = kind("routine")
#: Clients lose requests because an operator wants it so.
planned = kind("planned")


async def drill(lab, action, seconds, *options, cluster="app", server=None):
    await lab.command("endpoint", cluster, (server or lab.app).address, action, "--force", "--for", f"{seconds}s", *options)
    await sleep(seconds)


async def stop_for(server, seconds):
    server.stop()
    await sleep(seconds)
    await server.start()


async def respond_with(server, status, seconds):
    usual, server.status = server.status, status
    await sleep(seconds)
    server.status = usual


@contextlib.asynccontextmanager
async def in_maintenance(lab, breaker="shop"):
    await lab.command("breaker", breaker, "open", "--reason", "migration")
    yield
    await lab.command("breaker", breaker, "close")


def add_login(lab):
    lab.route["allow"] = {"forward_auth": {"cluster": "login"}}
    return lab.add_server("login")


def add_leader(lab):
    """Makes the first server the leader, and returns its replica."""
    lab.app.role["role"] = "leader"
    lab.cluster["leader"] = {"http": {"path": "/role", "leader_when": {"json": "/role", "equals": "leader"}, "epoch": "/epoch"}}
    return lab.add_server("app")


def use_tcp(lab):
    lab.config["listeners"]["web"] = {"address": lab.config["listeners"]["web"], "tcp": {"cluster": "app"}}
    del lab.config["routes"]


def hang_up(_method, _path):
    raise EOFError


@contextlib.asynccontextmanager
async def slow_request(lab):
    """Keeps a request open at the server, as a stream or a long poll does."""
    request = asyncio.create_task(ask(lab.host, WEB, path="/stream", patience=None))
    await sleep(1)
    yield
    request.cancel()


def add_page(lab, status):
    lab.route["fallback"] = {"direct_response": {"status": status, "body": "sorry"}}


def add_green(lab):
    del lab.route["cluster"]
    lab.route["weighted_clusters"] = {"app": 100, "green": 0}
    return lab.add_server("green")


async def switch_to_green(lab):
    lab.route["weighted_clusters"] = {"app": 0, "green": 100}
    lab.reload()
    await sleep(3)
    lab.app.stop()


async def fail_over(lab, replica, seconds):
    lab.app.stop()
    await sleep(seconds)
    replica.role |= {"role": "leader", "epoch": 2}


@incident
async def drill_fails_the_only_endpoint(lab):
    yield
    await drill(lab, "fail", MINUTE)


@incident
async def drill_fails_an_unchecked_endpoint(lab):
    del lab.cluster["health_check"]
    yield
    await drill(lab, "fail", MINUTE)


@incident
async def drill_hangs_the_only_endpoint(lab):
    yield
    await drill(lab, "hang", MINUTE)


@incident
async def drill_slows_beyond_the_patience_of_clients(lab):
    del lab.cluster["health_check"]
    yield
    await drill(lab, "slow", MINUTE, "--delay", "4s")


@incident
async def drill_fails_the_only_endpoint_for_longer(lab):
    yield
    await drill(lab, "fail", MINUTE + 40)


@incident
async def drill_hangs_the_only_endpoint_for_longer(lab):
    yield
    await drill(lab, "hang", MINUTE + 40)


@incident
async def every_response_is_500(lab):
    yield
    await respond_with(lab.app, lambda *_: 500, MINUTE)


@incident
async def writes_fail_after_a_blue_green_switch(lab):
    green = add_green(lab)
    yield
    await switch_to_green(lab)
    await respond_with(green, lambda method, _: 500 if method == "POST" else 200, MINUTE)


@incident
async def a_canary_dies(lab):
    canary = add_green(lab)
    lab.route["weighted_clusters"] = {"app": 70, "green": 30}
    yield
    await stop_for(canary, MINUTE)


@incident
async def a_quiet_service_dies(lab):
    lab.rate = 0.2
    yield
    await stop_for(lab.app, MINUTE)


@incident
async def the_cluster_is_emptied(lab):
    yield
    lab.cluster["endpoints"] = []
    lab.reload()
    await sleep(MINUTE)
    lab.cluster["endpoints"] = [lab.app.address]
    lab.reload()


@incident
async def the_service_is_overloaded(lab):
    lab.app.workers = asyncio.Semaphore(1)
    yield
    lab.app.seconds = 0.8
    await sleep(MINUTE)
    lab.app.seconds = 0.01


@incident
async def the_login_service_dies(lab):
    login = add_login(lab)
    yield
    await stop_for(login, MINUTE)


@incident
async def the_login_service_hangs(lab):
    login = add_login(lab)
    yield
    await drill(lab, "hang", MINUTE, cluster="login", server=login)


@incident
async def a_page_with_200_hides_an_outage(lab):
    add_page(lab, 200)
    yield
    await stop_for(lab.app, MINUTE)


@incident
async def no_leader_is_elected(lab):
    replica = add_leader(lab)
    yield
    await fail_over(lab, replica, MINUTE)


@incident
async def a_tcp_service_dies(lab):
    use_tcp(lab)
    yield
    await stop_for(lab.app, MINUTE)


@incident
async def a_tcp_service_hangs(lab):
    use_tcp(lab)
    yield
    lab.app.seconds = 20
    await sleep(MINUTE)
    lab.app.seconds = 0.01


@incident
async def a_cached_service_hangs_for_writes(lab):
    lab.route["cache"] = {"ttl": "1s", "stale_while_revalidate": "10m"}
    lab.next_request = lambda number: ("POST", "/orders") if number % 4 == 3 else ("GET", f"/items/{number % 20}")
    yield
    lab.app.seconds = 20
    await sleep(MINUTE)
    lab.app.seconds = 0.01


@incident
async def a_tcp_service_drops_its_connections(lab):
    use_tcp(lab)
    lab.cluster["health_check"] = "/"
    yield
    await respond_with(lab.app, hang_up, MINUTE + MOMENT)


@incident
async def no_leader_is_elected_behind_a_tcp_listener(lab):
    replica = add_leader(lab)
    use_tcp(lab)
    yield
    await fail_over(lab, replica, MINUTE)


@incident
async def a_slow_request_holds_up_a_restart(lab):
    lab.route["timeout"] = "off"
    lab.config["runtime"]["drain"] = {"min": "0s", "max": f"{MINUTE}s"}
    yield
    async with slow_request(lab):
        lab.proxy.signal(signal.SIGTERM)
        while lab.proxy.alive():
            await sleep(0.2)
    await lab.start_proxy()


@incident
async def the_proxy_is_killed(lab):
    yield
    await asyncio.to_thread(lab.proxy.kill)
    await sleep(MINUTE)
    await lab.start_proxy()


@incident
async def a_service_dies_while_another_is_in_maintenance(lab):
    lab.add_server("wiki")
    lab.config["routes"].insert(0, {"name": "wiki", "match": {"path_prefix": "/wiki"}, "cluster": "wiki"})
    yield
    async with in_maintenance(lab, "wiki"):
        await stop_for(lab.app, MINUTE)


@routine
async def nothing_happens(_lab):
    yield


@routine
async def drill_fails_one_of_two(lab):
    lab.add_server("app")
    yield
    await drill(lab, "fail", LONG)


@routine
async def drill_hangs_one_of_two(lab):
    lab.add_server("app")
    yield
    await drill(lab, "hang", LONG)


@routine
async def drill_slows_one_of_two(lab):
    lab.add_server("app")
    yield
    await drill(lab, "slow", LONG, "--delay", "500ms")


@routine
async def a_fallback_cluster_takes_over(lab):
    lab.add_server("spare")
    lab.route["fallback"] = {"cluster": "spare"}
    yield
    await stop_for(lab.app, LONG)


@routine
async def a_rolling_restart(lab):
    lab.add_server("app")
    yield
    for server in lab.servers * 2:
        await lab.command("endpoint", "app", server.address, "drain", "--wait")
        await stop_for(server, MOMENT)
        await lab.command("endpoint", "app", server.address, "undrain")
        while (await lab.scrape()).get(f'bellwether_endpoint_up{{cluster="app",endpoint="{server.address}"}}') != 1:
            await sleep(2)


@routine
async def the_only_endpoint_restarts(lab):
    yield
    await stop_for(lab.app, MOMENT)


@routine
async def a_quick_failover(lab):
    replica = add_leader(lab)
    yield
    await fail_over(lab, replica, MOMENT)


@routine
async def a_blue_green_switch(lab):
    add_green(lab)
    yield
    await switch_to_green(lab)


@routine
async def a_service_without_traffic_is_stopped(lab):
    yield
    lab.rate = 0
    await sleep(2)
    await stop_for(lab.app, LONG)


@routine
async def a_service_with_only_a_stream_is_stopped(lab):
    lab.route["timeout"] = "off"
    yield
    async with slow_request(lab):
        lab.rate = 0
        await sleep(2)
        # The server takes no new connections, but keeps those that it has.
        lab.app.listener.close()
        await sleep(LONG)


@routine
async def the_cache_hides_a_hang(lab):
    # With this timeout, the refreshes first hang and then fail within the recording.
    lab.route |= {"cache": {"ttl": "1s", "stale_while_revalidate": "10m"}, "timeout": "20s"}
    lab.next_request = lambda number: ("GET", f"/items/{number % 20}")
    yield
    lab.app.seconds = LONG
    await sleep(LONG)
    lab.app.seconds = 0.01


@routine
async def two_errors_on_a_quiet_route(lab):
    lab.rate = 1 / 15
    yield
    await respond_with(lab.app, lambda *_: 500, 30)


@routine
async def a_scanner_gets_404(lab):
    yield
    await respond_with(lab.app, lambda *_: 404, LONG)


@routine
async def a_client_exceeds_its_rate_limit(lab):
    lab.route["rate_limit"] = {"rate": "1/s", "key": "client_ip"}
    yield


@routine
async def a_reload_is_refused(lab):
    yield
    lab.route["cluster"] = "misspelled"
    lab.reload()


@routine
async def the_proxy_is_upgraded(lab):
    yield
    lab.proxy.signal(signal.SIGUSR2)


@routine
async def the_proxy_restarts(lab):
    yield
    await asyncio.to_thread(lab.proxy.kill)
    await sleep(MOMENT)
    await lab.start_proxy()


async def migrate(lab, breaker="shop"):
    async with in_maintenance(lab, breaker):
        await sleep(2)
        await stop_for(lab.app, LONG - MOMENT)
        await sleep(MOMENT)


@planned
async def maintenance(lab):
    yield
    await migrate(lab)


@planned
async def maintenance_with_a_page(lab):
    add_page(lab, 503)
    yield
    await migrate(lab)


@planned
async def maintenance_with_a_page_that_says_200(lab):
    add_page(lab, 200)
    yield
    await migrate(lab)


@planned
async def maintenance_of_a_leader(lab):
    add_leader(lab)
    yield
    await migrate(lab)


@planned
async def maintenance_by_the_breaker_of_a_cluster(lab):
    lab.route["circuit_breaker"] = {"scope": "cluster"}
    yield
    await migrate(lab, "cluster/app")


@planned
async def maintenance_by_a_direct_response(lab):
    yield
    lab.config["routes"] = [{"name": "shop", "direct_response": {"status": 503}}]
    lab.reload()
    await stop_for(lab.app, LONG)
    lab.config["routes"] = [lab.route]
    lab.reload()
