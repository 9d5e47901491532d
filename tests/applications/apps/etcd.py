"""Three members of etcd, with etcdctl (gRPC) and the JSON gateway. The direct way leads to one member."""

import base64
import json
import subprocess

from lab import Lab, Way, digest, scenario

RECIPE = "etcdctl"


def start(lab: Lab) -> list[int]:
    ports = [lab.port() for _ in range(3)]
    peers = {f"member{port}": f"http://127.0.0.1:{lab.port()}" for port in ports}
    for port, (name, peer) in zip(ports, peers.items(), strict=True):
        url = f"http://127.0.0.1:{port}"
        lab.start(name, "etcd", "--name", name, "--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peer,
                  "--initial-advertise-peer-urls", peer, "--initial-cluster", ",".join(f"{name}={url}" for name, url in peers.items()),
                  "--election-timeout=5000")
    for port in ports:
        lab.wait(port, "/health")
    return ports


def command(way: Way, *words: str) -> list[str]:
    trust = [f"--cacert={way.lab.certificate}"] if way.has_tls else []
    return ["etcdctl", f"--endpoints={way.url}", "--dial-timeout=60s", "--command-timeout=60s", *trust, *words]


def etcdctl(way: Way, *words: str, typed: str = "") -> str:
    return way.lab.run(*command(way, *words), typed=typed).replace(way.name, "KEY")


@scenario
def writes_reads_and_a_transaction(way: Way) -> object:
    key = f"{way.name}/large"
    return [
        etcdctl(way, "put", key, typed="x" * 1_000_000),
        digest(etcdctl(way, "get", key).encode()),
        etcdctl(way, "txn", typed=f'version("{key}") = "1"\n\nput {key} small\n\nput {key} wrong\n\n'),
        etcdctl(way, "get", "--prefix", f"{way.name}/"),
        etcdctl(way, "del", key),
    ]


@scenario
def watch(way: Way) -> object:
    revision = json.loads(etcdctl(way, "put", way.name, "first", "-w", "json"))["header"]["revision"]
    words = command(way, "watch", way.name, f"--rev={revision}")
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True, env=way.lab.environment) as watcher:
        try:
            lines = [watcher.stdout.readline() for _ in range(3)]
            etcdctl(way, "put", way.name, "second")
            lines += [watcher.stdout.readline() for _ in range(3)]
        finally:
            watcher.kill()
    return "".join(lines).replace(way.name, "KEY")


@scenario
def lease_and_its_error(way: Way) -> object:
    lease = etcdctl(way, "lease", "grant", "600").split()[1]
    seen = etcdctl(way, "lease", "keep-alive", "--once", lease) + etcdctl(way, "lease", "revoke", lease)
    code, output = way.lab.attempt(*command(way, "put", "key", "value", f"--lease={lease}"))
    return seen.replace(lease, "LEASE"), code, output.splitlines()[-1]


@scenario
def snapshot(way: Way) -> object:
    etcdctl(way, "snapshot", "save", f"{way.name}.db")
    # This verifies the checksum at the end of the file.
    return way.lab.attempt("etcdctl", "snapshot", "restore", f"{way.name}.db", f"--data-dir={way.name}.restored")[0]


@scenario
def json_gateway(way: Way) -> object:
    key = base64.b64encode(f"json/{way.name}".encode()).decode()
    with way.client() as client, client.stream("POST", "/v3/watch", json={"create_request": {"key": key}}) as events:
        lines = map(json.loads, filter(None, events.iter_lines()))
        created = next(lines)["result"]["created"]
        client.post("/v3/kv/put", json={"key": key, "value": "b25l"}).raise_for_status()
        read = client.post("/v3/kv/range", json={"key": key}).json()["kvs"][0]["value"]
        return created, read, next(lines)["result"]["events"][0]["kv"]["value"], client.post("/v3/kv/put", json={}).json()
