"""A stand-in for the API server that is enough for the controller: objects in memory, lists in pages, watches and reviews.

A token is `NAMESPACE/POD`, or `viewer` for the account of `edges`.
"""

import base64
import collections
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

Json = dict[str, Any]
SERVED = ["namespaces", "services", "endpointslices", "secrets", "configmaps", "httproutes", "bellwetherpolicies"]


class ApiServer(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        #: The metadata and the text of each object, by kind, namespace and name.
        self.objects: dict[str, dict[tuple[str, str], tuple[Json, bytes]]] = collections.defaultdict(dict)
        self.events: list[tuple[str, Json, bytes]] = []
        self.changed = threading.Condition()
        self.reviews = 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def write_kubeconfig(self, file: Path) -> None:
        file.write_text(json.dumps({
            "current-context": "a", "clusters": [{"name": "a", "cluster": {"server": f"http://127.0.0.1:{self.server_port}"}}],
            "contexts": [{"name": "a", "context": {"cluster": "a", "namespace": "system"}}]}))

    def put(self, kind: str, namespace: str, name: str, item: Json) -> bytes:
        with self.changed:
            metadata = {"uid": name} | item.get("metadata", {}) | {"name": name, "namespace": namespace}
            metadata["resourceVersion"] = str(len(self.events) + 1)
            text = json.dumps(item | {"metadata": metadata}).encode()
            self.objects[kind][namespace, name] = metadata, text
            self.events.append((kind, metadata, text))
            self.changed.notify_all()
        return text


def is_selected(metadata: Json, query: dict[str, str]) -> bool:
    """No object has the labels by which the controller selects."""
    fields = [field.removeprefix("metadata.").split("=") for field in query.get("fieldSelector", "").split(",") if field]
    return "labelSelector" not in query and all(metadata[key] == value for key, value in fields)


class Handler(BaseHTTPRequestHandler):
    server: ApiServer

    def target(self) -> tuple[str, str, str]:
        """Kind, namespace and name."""
        parts = urlsplit(self.path).path.split("/")[3 if self.path.startswith("/api/") else 4:]
        namespace, rest = (parts[1], parts[2:]) if len(parts) > 2 else ("", parts)
        kind, name, *_ = [*rest, "", ""]
        return kind, namespace, name

    def send(self, body: bytes | Json, status: int = 200) -> None:
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(body if isinstance(body, bytes) else json.dumps(body).encode())

    def do_GET(self) -> None:
        (kind, namespace, name), query = self.target(), dict(parse_qsl(urlsplit(self.path).query))
        if not kind:
            self.send({"resources": [{"name": plural} for plural in SERVED]})
        elif found := self.server.objects[kind].get((namespace, name)):
            self.send(found[1])
        elif name:
            self.send({"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound", "message": "not found"}, 404)
        elif "watch" in query:
            self.watch(kind, query)
        else:
            version, first = map(int, query.get("continue", f"{len(self.server.events)}-0").split("-"))
            texts = [text for metadata, text in list(self.server.objects[kind].values()) if is_selected(metadata, query)]
            end = first + int(query.get("limit", len(texts)))
            metadata = {"resourceVersion": str(version), "continue": f"{version}-{end}" if end < len(texts) else None}
            self.send(b'{"metadata":%s,"items":[%s]}' % (json.dumps(metadata).encode(), b",".join(texts[first:end])))

    def watch(self, kind: str, query: dict[str, str]) -> None:
        self.send(b"")
        sent, end = int(query["resourceVersion"]), time.monotonic() + int(query["timeoutSeconds"])
        while time.monotonic() < end:
            with self.server.changed:
                if len(self.server.events) == sent:
                    self.server.changed.wait(end - time.monotonic())
                events, sent = self.server.events[sent:], len(self.server.events)
            for of_kind, metadata, text in events:
                if of_kind == kind and is_selected(metadata, query):
                    self.wfile.write(b'{"type":"MODIFIED","object":%s}\n' % text)

    def do_POST(self) -> None:
        (kind, namespace, name), item = self.target(), json.loads(self.rfile.read(int(self.headers["content-length"])))
        if kind == "tokenreviews":
            self.send({"status": self.review(**item["spec"])})
        elif isinstance(item, list):
            item = json.loads(self.server.objects[kind][namespace, name][1]) | {"status": item[-1]["value"]}
            self.send(self.server.put(kind, namespace, name, item))
        else:
            if kind == "leases" and name:
                item["spec"] = json.loads(self.server.objects[kind][namespace, name][1])["spec"] | item["spec"]
            if texts := item.pop("stringData", None):
                item["data"] = {key: base64.b64encode(text.encode()).decode() for key, text in texts.items()}
            self.send(self.server.put(kind, namespace, name or item["metadata"]["name"], item))

    do_PATCH = do_PUT = do_POST

    def review(self, token: str, audiences: list[str]) -> Json:
        self.server.reviews += 1
        if token == "viewer":
            viewer = {"username": "system:serviceaccount:system:bellwether-gateway-viewer", "uid": "2"}
            return {"authenticated": True, "audiences": audiences, "user": viewer}
        namespace, name = token.split("/")
        pod = json.loads(self.server.objects["pods"][namespace, name][1])
        extra = {"authentication.kubernetes.io/pod-name": [name], "authentication.kubernetes.io/pod-uid": [pod["metadata"]["uid"]]}
        user = {"username": f"system:serviceaccount:{namespace}:{pod['spec']['serviceAccountName']}", "uid": "1", "extra": extra}
        return {"authenticated": True, "audiences": audiences, "user": user}
