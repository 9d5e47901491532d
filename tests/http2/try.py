#!/usr/bin/env python3
"""Several clients at once share the proxy's HTTP/2 connections to Tomcat, Netty, Node and grpcio. A bystander must survive each scenario.

    try.py BINARY

Needs the Python packages h2 and grpcio, and what ci/install.sh installs. Run it after each update of the h2 crate.

Each server reads the request, and answers with as many bytes as its header `size` says. `/early` sends the head of the response
at once. `/watch` sends only that, and stays open.
"""

import asyncio
import contextlib
import pathlib
import re
import subprocess
import sys
import tempfile

import h2.connection
import h2.events

HERE = pathlib.Path(__file__).resolve().parent
NETTY = ["buffer", "codec", "codec-http", "codec-http2", "common", "handler", "resolver", "transport"]
JARS = ["/usr/share/tomcat10/lib/*", "/usr/share/tomcat10/bin/*", "/usr/share/java/jctools-core.jar"]
JARS += [f"/usr/share/java/netty-{part}.jar" for part in NETTY]
PATIENCE = 120
# A message of gRPC; to the other servers, just content.
MESSAGE = b"\0" + (16379).to_bytes(4) + bytes(16379)


class Client:
    """One request on a connection of its own. It reads, and grants window, only while a method waits."""

    @classmethod
    async def start(cls, site, path, size=10, is_upload=False):
        self = cls()
        self.reader, self.writer = await asyncio.open_connection("127.0.0.1", site.port)
        self.missing = size
        self.has_head = self.has_ended = False
        self.h2 = h2.connection.H2Connection()
        self.h2.initiate_connection()
        head = {":method": "POST", ":scheme": "http", ":authority": "localhost", ":path": path, "size": str(size)}
        if site.name == "grpcio":
            head |= {":path": "/app" + path, "content-type": "application/grpc", "te": "trailers"}
        self.h2.send_headers(1, list(head.items()), end_stream=not is_upload)
        self.flush()
        return self

    def flush(self):
        self.writer.write(self.h2.data_to_send())

    async def until(self, is_done):
        while not is_done():
            self.flush()
            received = await self.reader.read(1 << 16)
            assert received, "the connection has ended"
            for event in self.h2.receive_data(received):
                match event:
                    case h2.events.ResponseReceived(headers=fields) | h2.events.TrailersReceived(headers=fields):
                        fields = dict(fields)
                        status = fields.get(b":status", b"200"), fields.get(b"grpc-status", b"0")
                        assert status == (b"200", b"0"), status
                        self.has_head = True
                    case h2.events.DataReceived():
                        self.missing -= len(event.data)
                        self.h2.acknowledge_received_data(event.flow_controlled_length, 1)
                    case h2.events.StreamEnded():
                        self.has_ended = True
                    case h2.events.StreamReset():
                        raise AssertionError("the stream was reset")

    async def head(self):
        await self.until(lambda: self.has_head)
        return self

    async def upload(self, messages):
        for _ in range(messages):
            await self.until(lambda: self.h2.local_flow_control_window(1) >= len(MESSAGE))
            self.h2.send_data(1, MESSAGE)
        self.h2.end_stream(1)
        await self.finish()

    async def finish(self):
        await self.until(lambda: self.has_ended)
        self.writer.close()
        assert self.missing == 0, f"{self.missing} bytes are missing"


async def uploads(site):
    clients = [await Client.start(site, "/", is_upload=True) for _ in range(4)]
    await asyncio.gather(*(client.upload(128) for client in clients))


async def paused_readers_and_a_late_answer(site):
    """Some downloads end at the server while their clients pause. The late answer makes the proxy test the connection."""
    readers = [await Client.start(site, "/", size) for size in [*range(80_000, 200_000, 20_000), 1_000_000]]
    await asyncio.gather(*(reader.head() for reader in readers))
    # Tomcat forgives frames for a closed stream until further streams have made it forget that one.
    answers, requests = await asyncio.open_connection("127.0.0.1", site.port)
    for _ in range(site.forgets_after):
        requests.write(b"GET / HTTP/1.1\r\nhost: localhost\r\nsize: 1\r\n\r\n")
        await answers.readuntil(b"\0")
    requests.close()
    late = await Client.start(site, "/", is_upload=True)
    await asyncio.sleep(1.5)
    await asyncio.gather(late.upload(1), *(reader.finish() for reader in readers))


async def leaving_clients(site):
    for _ in range(site.leavers // 20):
        for client in await asyncio.gather(*[(await Client.start(site, "/watch")).head() for _ in range(20)]):
            client.writer.close()


class Site:
    """A proxy with one worker, so that all clients meet, in front of one server."""

    def __init__(self, name, endpoint, cluster="protocol: http2", leavers=260, forgets_after=0):
        self.name, self.leavers, self.forgets_after = name, leavers, forgets_after
        self.config = f"""
listeners: {{ web: "127.0.0.1:0" }}
admin: {{ address: "127.0.0.1:0" }}
runtime: {{ worker_threads: 1, overload: {{ mode: observe }} }}
telemetry: {{ access_log: off }}
routes: [{{ cluster: app, retry: off, circuit_breaker: off }}]
clusters: {{ app: {{ endpoints: ["127.0.0.1:{endpoint}"], {cluster} }} }}
"""

    async def start(self, lab):
        (lab.folder / f"{self.name}.yaml").write_text(self.config)
        process = lab.spawn(self.name, lab.binary, "run", "-c", f"{self.name}.yaml")
        while not (found := re.search(r"web +http://127\.0\.0\.1:(\d+)", lab.log(self.name))):
            assert process.poll() is None, lab.log(self.name)
            await asyncio.sleep(0.05)
        self.port = int(found[1])

    async def survives(self, scenario):
        bystander = await (await Client.start(self, "/early", is_upload=True)).head()
        await scenario(self)
        await bystander.upload(1)


class Lab(contextlib.ExitStack):
    def __init__(self, binary):
        super().__init__()
        self.binary = pathlib.Path(binary).resolve()
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.has_failed = False

    def spawn(self, name, *command):
        with (self.folder / f"{name}.log").open("w") as log:
            process = self.enter_context(subprocess.Popen(command, cwd=self.folder, stdout=subprocess.PIPE, stderr=log, text=True))
        self.callback(process.kill)
        return process

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()

    async def ports_of(self, name, *command):
        ports = await asyncio.to_thread(self.spawn(name, *command).stdout.readline)
        assert ports, self.log(name)
        return ports.split()

    async def check(self, site, scenario, should_survive=True):
        try:
            await site.survives(scenario)
            is_right, result = should_survive, "all survive"
        except AssertionError as error:
            is_right, result = not should_survive, error
        self.has_failed |= not is_right
        print(f"{'ok' if is_right else 'FAILED':7}{site.name}: {scenario.__name__}: {result}", flush=True)

    async def check_all(self, site):
        await site.start(self)
        for scenario in [uploads, paused_readers_and_a_late_answer] + [leaving_clients] * (site.leavers > 0):
            await self.check(site, scenario)


async def tomcat_with_tls(lab, port):
    """Tomcat allows too few cancels for any shared connection, as the control shows."""
    for name, protocol in [("tomcat-tls", "auto"), ("tomcat-tls-shared", "http2")]:
        site = Site(name, port, f"protocol: {protocol}, tls: {{ insecure_skip_verify: true }}", leavers=40)
        await site.start(lab)
        await lab.check(site, leaving_clients, should_survive=protocol == "auto")


async def netty_has_a_guard(lab, port):
    """The control: on one connection the same clients are too many."""
    site = Site("netty-one-connection", port, "protocol: http2, connection_pool: { max_connections_per_endpoint: 1 }")
    await site.start(lab)
    await lab.check(site, leaving_clients, should_survive=False)


async def java(lab):
    certificate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout key.pem -out cert.pem"
    await asyncio.to_thread(subprocess.run, ["openssl", *certificate.split()], cwd=lab.folder, check=True, capture_output=True)
    options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", ":".join(JARS)]
    tomcat, with_tls, netty = await lab.ports_of("java", "java", *options, HERE / "Servers.java")
    await asyncio.gather(
        lab.check_all(Site("tomcat", tomcat, leavers=0, forgets_after=550)),
        lab.check_all(Site("netty", netty)),
        tomcat_with_tls(lab, with_tls),
        netty_has_a_guard(lab, netty),
    )


async def other(lab, name, *command):
    await lab.check_all(Site(name, *await lab.ports_of(f"{name}-server", *command)))


async def main():
    with Lab(sys.argv[1]) as lab:
        async with asyncio.timeout(PATIENCE):
            await asyncio.gather(
                java(lab), other(lab, "node", "node", HERE / "server.js"), other(lab, "grpcio", sys.executable, HERE / "server.py")
            )
        return int(lab.has_failed)


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
