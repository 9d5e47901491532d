"""WsgiDAV with rclone, which speaks HTTP/2 over TLS. httpx does what editors do: locks and conditional writes."""

import json

from lab import Lab, Way, digest, noise, scenario

RECIPE = "WebDAV"
TEXT = b"A line of a document that is worth compressing.\n" * 500
NAMES = ["a b+c.txt", "grüße/日本語.txt", "50%.txt", "a;b,c=d.txt", "what?#.txt", "[1] {a|b}.txt", "empty"]
LOCK = '<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype><owner>ada</owner></lockinfo>'


def start(lab: Lab) -> list[int]:
    port = lab.port()
    lab.write("served/document.txt", TEXT)
    for name in NAMES:
        lab.write(f"source/{name}", b"" if name == "empty" else TEXT + name.encode())
    lab.write("source/large", noise(8_000_000))
    config = {"host": "127.0.0.1", "port": port, "provider_mapping": {"/": f"{lab.folder}/served"}, "server_args": {"timeout": 600},
              "simple_dc": {"user_mapping": {"*": True}}}
    lab.start("wsgidav", "wsgidav", "--config", lab.write("wsgidav.json", json.dumps(config)))
    lab.wait(port)
    return [port]


@scenario
def sync_move_and_fetch(way: Way) -> object:
    def rclone(*words: str) -> str:
        once = ["--retries=1", "--low-level-retries=1"]
        return way.lab.run("rclone", "--webdav-url", way.url, "--ca-cert", way.lab.certificate, *once, *words)

    # Otherwise each transfer creates the folder, and WsgiDAV answers 500 if two do so at once.
    rclone("mkdir", f":webdav:{way.name}/first")
    rclone("sync", "source", f":webdav:{way.name}/first")
    rclone("moveto", f":webdav:{way.name}/first", f":webdav:{way.name}/sec ond")
    rclone("copy", f":webdav:{way.name}", way.name)
    copy = way.lab.folder / way.name
    return {str(path.relative_to(copy)): digest(path.read_bytes()) for path in copy.rglob("*") if path.is_file()}


@scenario
def conditions_with_the_tag_of_a_read(way: Way) -> object:
    """The read is compressed by the proxy."""
    path = f"/{way.name}.txt"
    with way.client() as client:

        def read() -> str:
            return client.get(path, headers={"accept-encoding": "gzip"}).raise_for_status().headers["etag"]

        client.put(path, content=TEXT).raise_for_status()
        tag = read()
        return {
            "unchanged": client.get(path, headers={"if-none-match": tag}).status_code,
            "saved": client.put(path, content=TEXT * 2, headers={"if-match": tag}).status_code,
            "saved over a change": client.put(path, content=TEXT, headers={"if-match": tag}).status_code,
            "saved with the If of WebDAV": client.put(path, content=TEXT * 3, headers={"if": f"([{read()}])"}).status_code,
            "deleted": client.delete(path, headers={"if-match": read()}).status_code,
        }


@scenario
def resumed_download(way: Way) -> object:
    with way.client(headers={"accept-encoding": "identity"}) as client:
        tag = client.get("/document.txt").headers["etag"]
        rest = client.get("/document.txt", headers={"range": "bytes=100-", "if-range": tag, "accept-encoding": "gzip"})
        return rest.status_code, rest.headers["content-range"], digest(rest.content)


@scenario
def locks(way: Way) -> object:
    path = f"/{way.name}-locked.txt"
    with way.client() as client:
        client.put(path, content=TEXT).raise_for_status()
        token = client.request("LOCK", path, content=LOCK).raise_for_status().headers["lock-token"]
        return {
            "by another": client.put(path, content=noise(8_000_000)).status_code,
            "by the owner": client.put(path, content=b"new", headers={"if": f"(<{token.strip('<>')}>)"}).status_code,
            "unlocked": client.request("UNLOCK", path, headers={"lock-token": token}).status_code,
            "classes": client.options("/").headers["dav"],
        }
