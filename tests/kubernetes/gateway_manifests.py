"""Some manifests of Gateway API's conformance suite, with expectations from the specification. This is not that suite.

Servers of the test take the place of the suite's Deployments.
"""

import collections
import contextlib
import functools
import re
from collections.abc import Iterator

import grpc
import yaml

from control_plane import Json, until
from gateway_lab import CLASS, POOL, Lab, manifest, name_of, request

INFRA, WEB = "gateway-conformance-infra", "gateway-conformance-web-backend"
TLS_HOST = "abc.example.com"
USABLE, UNUSABLE = str(POOL[200]), "203.0.113.1"
PLACEHOLDERS = {"{GATEWAY_CLASS_NAME}": CLASS, "{GATEWAY_CONTROLLER_NAME}": "bellwether.dev/gateway",
                "PLACEHOLDER_UNUSABLE_ADDRS": UNUSABLE, "PLACEHOLDER_USABLE_ADDRS": USABLE}


class Manifests:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.apply("base/manifests")
        lab.secret(f"{INFRA}/tls-validity-checks-certificate", "example.org", "second-example.org", "*.wildcard.org", "https-listener.org")
        lab.apply(manifest("ConfigMap", f"{INFRA}/tls-checks-ca-certificate", data={"ca.crt": lab.authority.certificate}))

    def apply(self, file: str) -> list[Json]:
        text = (self.lab.data / f"conformance/{file}.yaml").read_text()
        for placeholder, value in PLACEHOLDERS.items():
            text = text.replace(placeholder, value)
        items = [item for item in yaml.safe_load_all(text) if item and item["kind"] != "Deployment"]
        for item in items:
            app = item["spec"].pop("selector", {}).get("app") if item["kind"] == "Service" else None
            self.lab.apply(item)
            if app:
                self.lab.endpoints(name_of(item), {port.get("name", ""): self.server(app, port) for port in item["spec"]["ports"]})
        return items

    def server(self, app: str, port: Json) -> int:
        if app.startswith("grpc"):
            return self.lab.grpc_echo(app)
        return self.lab.echo(app, TLS_HOST if port["targetPort"] == 8443 else "")

    @contextlib.contextmanager
    def applied(self, *tests: str) -> Iterator[list[Json]]:
        items = [item for test in tests for item in self.apply(f"tests/{test}")]
        try:
            yield items
        finally:
            for item in items:
                if item["kind"] != "Namespace" and self.lab.exists(item["kind"], name_of(item)):
                    self.lab.delete(item["kind"], name_of(item))

    def has_parent(self, item: Json) -> bool:
        """A route without one is nobody's."""
        names = [(to.get("kind", "Gateway"), f"{to.get('namespace', item['metadata']['namespace'])}/{to['name']}")
                 for to in item["spec"].get("parentRefs", [])]
        return not names or any(self.lab.exists(*name) for name in names)

    def check_every_status(self) -> None:
        kinds = ["Gateway", "ListenerSet", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute"]
        earlier = set(self.lab.controller_logs().splitlines())
        # Retries are in the experimental channel only.
        tests = [file.stem for file in self.lab.data.glob("conformance/tests/*.yaml") if not re.search("udp|retry", file.stem)]
        for test in sorted(tests):
            with self.applied(test) as items:
                for item in items:
                    if item["kind"] in kinds and self.has_parent(item):
                        until(f"{name_of(item)} of {test}", functools.partial(self.lab.conditions, item["kind"], name_of(item)), 60)
        refused = set(re.findall(".*cannot write.*", self.lab.controller_logs())) - earlier
        refused = {line for line in refused if "not deleted yet" not in line and "solved" not in line}
        self.lab.check(f"no write is refused for {len(tests)} manifests", not refused, refused)


class Traffic(Manifests):
    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.plain = lab.address(f"{INFRA}/same-namespace")
        self.secure = lab.address(f"{INFRA}/same-namespace-with-https-listener", 443)

    def reaches(self, backend: str, path: str = "/", **headers: str) -> Json:
        def echo() -> Json:
            found = request(self.plain, path=path, headers=headers).echo
            return found if found.get("backend") == backend else {}

        return self.lab.soon(f"{path} {headers or ''} reaches {backend}", echo)

    def answers(self, status: int) -> None:
        self.lab.soon(f"the Gateway answers {status}", lambda: request(self.plain).status == status)

    def run(self) -> None:
        for test in [self.matches, self.filters, self.references, self.weights, self.https, self.grpc, self.further_gateways]:
            test()
            self.answers(404)

    def matches(self) -> None:
        with self.applied("httproute-matching"):
            self.lab.has("HTTPRoute", f"{INFRA}/matching", "Accepted=True", "ResolvedRefs=True")
            self.reaches("infra-backend-v2", "/v2/x")
            self.reaches("infra-backend-v1", "/v2x")
            self.reaches("infra-backend-v2", version="two")
            self.lab.soon("the listener counts its route",
                          lambda: self.lab.get("Gateway", f"{INFRA}/same-namespace")["status"]["listeners"][0]["attachedRoutes"] == 1)

    def filters(self) -> None:
        lab = self.lab
        tests = ["rewrite-path", "request-header-modifier", "redirect-host-and-status", "request-mirror"]
        with self.applied(*(f"httproute-{test}" for test in tests)):
            self.reaches("infra-backend-v1", "/mirror")
            lab.soon("a mirror gets a copy", lambda: lab.seen["infra-backend-v2", "/mirror"])
            lab.check("a prefix is replaced", self.reaches("infra-backend-v1", "/prefix/one/two")["path"] == "/one/two")
            headers = self.reaches("infra-backend-v1", "/add", **{"x-header-add": "first"})["headers"]
            lab.check("a header is added to", headers["x-header-add"].replace(" ", "") == "first,add-appends-values", headers)
            reply = request(self.plain, path="/hostname-redirect")
            redirect = reply.status, reply.headers["location"]
            lab.check("a redirect is 302", redirect == (302, "http://example.org/hostname-redirect"), redirect)

    def references(self) -> None:
        lab = self.lab
        with self.applied("httproute-invalid-nonexistent-backendref"):
            lab.has("HTTPRoute", f"{INFRA}/invalid-nonexistent-backend-ref", "Accepted=True", "ResolvedRefs=False/BackendNotFound")
            self.answers(500)
        with self.applied("httproute-invalid-cross-namespace-parent-ref"):
            lab.has("HTTPRoute", f"{WEB}/invalid-cross-namespace-parent-ref", "Accepted=False/NotAllowedByListeners")
            self.answers(404)
        with self.applied("httproute-reference-grant"):
            self.reaches("web-backend")
            lab.delete("ReferenceGrant", f"{WEB}/reference-grant")
            lab.has("HTTPRoute", f"{INFRA}/reference-grant", "ResolvedRefs=False/RefNotPermitted")
            self.answers(500)
        with self.applied("httproute-cross-namespace"):
            address = lab.address(f"{INFRA}/backend-namespaces")
            lab.soon("a namespace is admitted by its label", lambda: request(address).echo.get("backend") == "web-backend")
            lab.patch("Namespace", WEB, {"metadata": {"labels": {"gateway-conformance": None}}})
            lab.soon("and no longer without it", lambda: request(address).status == 404)

    def shares(self, what: str, address: str, port: int, prefix: str) -> None:
        until(what, lambda: request(address, port=port).status == 200)
        counts = collections.Counter(request(address, port=port).echo["backend"] for _ in range(200))
        self.lab.check(f"{what} are shared 70 : 30 : 0", 105 < counts[f"{prefix}-v1"] == 200 - counts[f"{prefix}-v2"] < 175, counts)

    def weights(self) -> None:
        with self.applied("httproute-weight"):
            self.shares("requests", self.plain, 80, "infra-backend")

    def https(self) -> None:
        lab = self.lab
        with self.applied("httproute-https-listener"):
            for host, backend in [("example.org", "infra-backend-v1"), ("second-example.org", "infra-backend-v2")]:
                lab.soon(f"https://{host} reaches {backend}",
                         lambda host=host, name=backend: request(self.secure, host, port=443, tls=lab.tls).echo.get("backend") == name)
            reply = request(self.secure, "example.org", port=443, tls=lab.tls, headers={"host": "second-example.org"})
            lab.check("a host of another listener than the connection's gets 421", reply.status == 421, reply)
        with self.applied("backendtlspolicy"):
            lab.has("BackendTLSPolicy", f"{INFRA}/normative-test", "Accepted=True", "ResolvedRefs=True")
            lab.soon("a backend is reached by TLS", lambda: request(self.plain, TLS_HOST, "/backendtlspolicy").status == 200)
            lab.soon("one with another name is not", lambda: request(self.plain, TLS_HOST, "/backendtlspolicy-host-mismatch").status >= 500)

    def grpc(self) -> None:
        def call(method: str) -> bytes | grpc.StatusCode:
            with grpc.insecure_channel(f"{self.plain}:80") as channel:
                try:
                    return channel.unary_unary(f"/gateway_api_conformance.echo_basic.grpcecho.GrpcEcho/{method}")(b"", timeout=30)
                except grpc.RpcError as error:
                    return error.code()

        with self.applied("grpcroute-exact-method-matching"):
            expected = {"Echo": b"grpc-infra-backend-v1", "EchoTwo": b"grpc-infra-backend-v2", "EchoThree": grpc.StatusCode.UNIMPLEMENTED}
            self.lab.soon("gRPC is routed by method", lambda: {method: call(method) for method in expected} == expected)

    def further_gateways(self) -> None:
        """Together, because each has to wait for its pod."""
        lab = self.lab
        with self.applied("tlsroute-simple-same-namespace", "tcproute-weighted-routing", "listenerset-allowed-namespace-same",
                          "gateway-infrastructure", "gateway-static-addresses", "gateway-invalid-parameters-ref"):
            lab.has("Gateway", f"{INFRA}/gateway-invalid-parameters-ref", "Accepted=False/InvalidParameters")

            static = f"{INFRA}/gateway-static-addresses"
            lab.has("Gateway", static, "Accepted=False/UnsupportedAddress")
            lab.patch("Gateway", static, {"spec": {"addresses": [{"value": UNUSABLE}, {"value": USABLE}]}})
            lab.has("Gateway", static, "Accepted=True", "Programmed=False/AddressNotUsable")
            lab.patch("Gateway", static, {"spec": {"addresses": [{"value": USABLE}]}})
            lab.check("a Gateway gets the address that it asks for", lab.address(static, 8080) == USABLE)

            address = lab.address(f"{INFRA}/gateway-tlsroute", 443)
            lab.soon("TLS is passed through", lambda: request(address, TLS_HOST, port=443, tls=lab.tls).echo["backend"] == "tcp-backend")
            self.shares("connections", lab.address(f"{INFRA}/tcp-weighted-gateway", 9300), 9300, "tcp-backend")

            lab.has("ListenerSet", f"{INFRA}/listenerset-in-same-namespace", "Accepted=True", "Programmed=True")
            lab.has("ListenerSet", "gateway-api-listenerset-not-allowed-ns/listenerset-in-different-namespace", "Accepted=False/NotAllowed")

            name = f"{INFRA}/gateway-with-infrastructure-metadata"
            lab.address(name, 8080)
            parts = [*lab.pods(name), *(lab.get(kind, f"{name}-bellwether") for kind in ["Service", "ServiceAccount"])]
            marks = [(part["metadata"]["annotations"].get("key1"), part["metadata"]["labels"].get("key2")) for part in parts]
            lab.check("pod, Service and account have the marks of `infrastructure`", marks == [("value1", "value2")] * 3, marks)
        lab.soon("they go with their Gateway", lambda: not lab.exists("Service", f"{name}-bellwether"))
