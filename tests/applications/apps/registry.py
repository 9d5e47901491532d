"""Distribution, Docker's registry, with skopeo. httpx and curl do what skopeo leaves out."""

import gzip
import json

from lab import Lab, Way, digest, noise, scenario

RECIPE = "Container registry"
OCI = "application/vnd.oci.image"


def start(lab: Lab) -> list[int]:
    def blob(kind: str, data: bytes) -> dict[str, object]:
        lab.write(f"image/blobs/{digest(data).replace(':', '/')}", data)
        return {"mediaType": f"{OCI}.{kind}", "digest": digest(data), "size": len(data)}

    contents = [noise(size) for size in (12_000_000, 300_000, 10)]
    settings = {"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": [digest(each) for each in contents]}}
    manifest = {
        "schemaVersion": 2,
        "config": blob("config.v1+json", json.dumps(settings).encode()),
        "layers": [blob("layer.v1.tar+gzip", gzip.compress(each, 1, mtime=0)) for each in contents],
    }
    lab.write("image/index.json", json.dumps({"schemaVersion": 2, "manifests": [blob("manifest.v1+json", json.dumps(manifest).encode())]}))
    lab.write("image/oci-layout", '{"imageLayoutVersion": "1.0.0"}')
    port = lab.port()
    storage = {"filesystem": {"rootdirectory": f"{lab.folder}/stored"}, "delete": {"enabled": True}}
    config = lab.write("registry.yaml", json.dumps({"version": "0.1", "storage": storage, "http": {"addr": f"127.0.0.1:{port}"}}))
    lab.start("registry", "docker-registry", "serve", config)
    lab.wait(port, "/v2/")
    return [port]


@scenario
def push_pull_and_delete(way: Way) -> object:
    def skopeo(command: str, side: str, *words: str) -> str:
        trust = f"--{side}cert-dir={way.lab.certificate.parent}" if way.has_tls else f"--{side}tls-verify=false"
        return way.lab.run("skopeo", "--insecure-policy", command, trust, *words)

    image = f"docker://{way.address}/{way.name}/shop"
    skopeo("copy", "dest-", "oci:image", f"{image}:1.0")
    skopeo("copy", "src-", f"{image}:1.0", f"oci:{way.name}")
    pulled = sorted(digest(path.read_bytes()) for path in (way.lab.folder / way.name).glob("blobs/*/*"))
    tags = json.loads(skopeo("list-tags", "", image))["Tags"]
    skopeo("delete", "", f"{image}:1.0")
    return pulled, tags, json.loads(skopeo("list-tags", "", image))["Tags"]


@scenario
def upload_in_pieces_and_resumed_download(way: Way) -> object:
    data = noise(2_000_000)
    with way.client() as client:
        response = client.post(f"/v2/{way.name}/pieces/blobs/uploads/")
        for first in (0, 1_000_000):
            location = response.headers["location"]
            assert location.startswith(way.url), location
            headers = {"content-type": "application/octet-stream", "content-range": f"{first}-{first + 999_999}"}
            response = client.patch(location, content=data[first:first + 1_000_000], headers=headers).raise_for_status()
        blob = client.put(f"{response.headers['location']}&digest={digest(data)}").raise_for_status().headers["location"]
        rest = client.get(blob, headers={"range": "bytes=1500000-"})
        size = client.head(blob).headers["content-length"]
        return way.local(blob).replace(way.name, ""), size, rest.status_code, rest.headers["content-range"], digest(rest.content)


@scenario
def large_upload_to_an_unknown_session(way: Way) -> object:
    layer = way.lab.write("layer", noise(12_000_000))
    return way.curl("/v2/shop/blobs/uploads/unknown", "-T", layer, "-H", "expect: 100-continue", "--expect100-timeout", 600)
