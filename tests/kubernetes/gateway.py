#!/usr/bin/env python3
"""The controller for Gateway API, installed by its chart on a real node: `node.py gateway.py`. See README.md."""

import argparse
import base64
import contextlib
import copy
import json
import os
import re
import signal
import socket
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import guide
from control_plane import ROOT, Json, attempt, run, start, until
from gateway_lab import CLASS, CONTROLLER, GROUP, SYSTEM, Lab, gateway, load, manifest, name_of, process_of, request, route
from gateway_manifests import Manifests, Traffic
from gateway_patroni import switchover

PARTS = ["guide", "manifests", "secrets", "isolation", "workloads", "other_controller", "refusal", "ingress", "rights", "replacement"]
SLOW_PARTS = ["changes", "outage", "silence", "patroni", "lease", "operations", "every_status"]
HTTP = {"name": "http", "protocol": "HTTP", "port": 80}
HTTPS = {"name": "https", "protocol": "HTTPS", "port": 443, "tls": {"certificateRefs": [{"name": "shop"}]}}
SHOP, HOST = "shop/shop", "shop.test"


class Trial(Lab):
    shop_address = ""

    def shop(self) -> str:
        """The address of a Gateway that the parts share, under Pod Security `restricted`."""
        if not self.shop_address:
            namespace = manifest("Namespace", "shop")
            namespace["metadata"]["labels"] = {"pod-security.kubernetes.io/enforce": "restricted"}
            self.apply(namespace)
            self.backend("shop/app")
            self.secret(SHOP, HOST)
            self.apply(gateway(SHOP, HTTP, HTTPS), route(SHOP, "shop", HOST, "app"))
            self.shop_address = self.address(SHOP)
        return self.shop_address

    def serves(self, claim: str, name: str) -> None:
        """Adds a route, and waits for its first response."""
        self.apply(route(f"shop/{name}", "shop", f"{name}.test", "app"))
        self.soon(claim, lambda: request(self.shop(), f"{name}.test").status == 200)

    def controllers(self) -> list[Json]:
        return [pod for pod in self.items("Pod", SYSTEM) if "deletionTimestamp" not in pod["metadata"]]

    def writer(self) -> Json:
        def holder() -> Json | None:
            address = self.get("Lease", f"{SYSTEM}/{CONTROLLER}")["spec"]["holderIdentity"].rpartition(":")[0]
            return next((pod for pod in self.controllers() if pod["status"].get("podIP") == address), None)

        return until("a controller that holds the Lease", holder)

    def logged(self, claim: str, pattern: str) -> None:
        self.soon(claim, lambda: re.search(pattern, self.controller_logs()))

    def scale(self, replicas: int) -> None:
        self.patch("Deployment", f"{SYSTEM}/{CONTROLLER}", {"spec": {"replicas": replicas}})
        until(f"{replicas} controllers", lambda: len(self.items("Pod", SYSTEM)) == replicas)
        run(f"kubectl -n {SYSTEM} rollout status deployment/{CONTROLLER} --timeout 180s")

    def writes(self) -> int:
        """As the API server counts them, failed ones too. Nobody else on the node uses server-side apply."""
        with self.api.open("GET", "/metrics") as response:
            metrics = response.read().decode()
        lines = re.findall(r'\napiserver_request_total\{(.*verb="(?:POST|PUT|PATCH|APPLY|DELETE)".*)\} (\d+)', metrics)
        return sum(int(count) for labels, count in lines if re.search('group="(gateway|networking)|verb="APPLY"', labels))

    def guide(self) -> None:
        """The five commands of docs/gateway.md"""
        sections = dict(section.split("\n", 1) for section in (ROOT / "docs/gateway.md").read_text().split("\n## "))
        commands = re.findall(r"^    (\S.*)", sections["A first route"], re.MULTILINE)
        variables: list[str] = []
        for command in commands:
            guide.follow(command, variables)
        self.check("five commands lead to a served route", len(commands) == 5)
        self.has("GatewayClass", CLASS, "Accepted=True")
        features = {feature["name"] for feature in self.get("GatewayClass", CLASS)["status"]["supportedFeatures"]}
        self.check("the class names its features", features >= {"Gateway", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute"}, features)
        succeeded, output = attempt(re.findall(r"kubectl exec .*", sections["Status and logs"])[0])
        self.check("the proxy's commands work in its pod", succeeded and "default/hello" in output, output)

    def manifests(self) -> None:
        """Manifests of the conformance suite, with real requests"""
        Traffic(self).run()
        for item in self.items("Gateway", "gateway-conformance-infra"):
            self.delete("Gateway", name_of(item))

    def secrets(self) -> None:
        """A Secret is rotated, broken, mended and deleted"""
        address = self.shop()

        def served() -> str:
            return request(address, HOST, port=443, tls=self.tls).certificate

        rotated = self.secret(SHOP, HOST)
        self.soon("a rotated certificate is served", lambda: served() == rotated)
        self.patch("Secret", SHOP, {"stringData": {"tls.crt": "broken"}})
        self.has("Gateway", SHOP, "https:ResolvedRefs=False/InvalidCertificateRef")
        self.serves("a broken Secret holds up no route", "beside-broken")
        self.check("and its last good certificate is still served", served() == rotated)
        self.delete("Secret", SHOP)
        self.soon("an Event says that it is deleted",
                  lambda: any(event["reason"] == "SecretDeleted" for event in self.items("Event", "shop")))
        self.serves("a deleted one holds up no route", "beside-deleted")
        self.check("and is served for some minutes", served() == rotated)
        mended = self.secret(SHOP, HOST)
        self.has("Gateway", SHOP, "https:ResolvedRefs=True", "Programmed=True")
        self.soon("a new one is", lambda: served() == mended)

    def poll(self, token: str) -> tuple[int, str]:
        """As `follow` does."""
        poll = {"version": {"stamp": {"generation": 0, "listener_sets": 0}, "hashes": {}}, "wait_seconds": 0, "stays": True}
        return self.ask_controller(CONTROLLER, self.writer()["status"]["podIP"], "/v1/files", poll, token)

    def isolation(self) -> None:
        """A pod gets only the files of its own Gateway, and has no rights"""
        def token(account: str) -> str:
            return run(f"kubectl -n shop create token {account} --audience bellwether-gateway").strip()

        self.shop()
        self.apply(manifest("ConfigMap", "shop/none", data={"replicas": "0"}), manifest("ServiceAccount", "shop/taken-bellwether"))
        parameters = {"parametersRef": {"group": "", "kind": "ConfigMap", "name": "none"}}
        self.apply(gateway("shop/other", infrastructure=parameters), route("shop/other", "other", "other.test", "app"))
        self.apply(gateway("shop/taken"))
        self.soon("a Gateway's account gets its files", lambda: self.exists("Deployment", "shop/other-bellwether")
                  and "other.test" in self.poll(token("other-bellwether"))[1])
        own, other = self.poll(token("shop-bellwether"))[1], self.poll(token("other-bellwether"))[1]
        self.check("and only these", "PRIVATE KEY" in own and "other.test" not in own and "PRIVATE KEY" not in other and HOST not in other)
        self.check("without pods it is not programmed", "Programmed=True" not in self.conditions("Gateway", "shop/other"))
        self.check("another account gets none", self.poll(token("default"))[0] == 403)
        self.check("nor does a caller without a token", self.poll("")[0] == 401)
        self.check("nor one with the token of the proxy", self.poll(self.api.token_of("shop", "shop-bellwether"))[0] == 401)

        rights = [run(f"kubectl -n shop auth can-i --list --as system:serviceaccount:shop:{name}")
                  for name in ["shop-bellwether", "default"]]
        self.check("the account has no more rights than any other", rights[0] == rights[1] and "secrets" not in rights[0], rights[0])

        self.soon("an account that exists is not taken over, and an Event says so",
                  lambda: any("ServiceAccount shop/taken-bellwether exists" in event["message"] for event in self.items("Event", "shop")))
        self.check("it gets neither pods nor files",
                   not self.exists("Deployment", "shop/taken-bellwether") and self.poll(token("taken-bellwether"))[0] == 403)
        self.delete("Gateway", "shop/taken")

        self.patch("Service", "shop/other-bellwether", {"spec": {"selector": {"bellwether/gateway": "shop-bellwether"}}})
        self.soon("a change to a Gateway's Service is undone",
                  lambda: self.get("Service", "shop/other-bellwether")["spec"]["selector"] == {"bellwether/gateway": "other-bellwether"})
        self.patch("Gateway", "shop/other", {"spec": {"gatewayClassName": "theirs"}})
        self.soon("a class that does not exist is named",
                  lambda: any(event["reason"] == "ClassNotFound" for event in self.items("Event", "shop")))
        self.check("and removes nothing", self.exists("Deployment", "shop/other-bellwether"))
        self.apply(manifest("GatewayClass", "theirs", spec={"controllerName": "example.com/other"}))
        self.soon("a Gateway that moves to another class loses what was made for it",
                  lambda: not any(self.exists(kind, "shop/other-bellwether") for kind in ["Deployment", "Service", "ServiceAccount"]))

    def workloads(self) -> None:
        """Patches, budgets, a restore, and a class that is deleted while in use"""
        name, budget = "shop/spare-bellwether", "PodDisruptionBudget"
        self.shop()
        second = self.get("Service", f"{SHOP}-bellwether")["spec"]["clusterIPs"][-1]
        self.soon("a Gateway serves IPv6", lambda: ":" in second and request(second, HOST).status == 200)
        data = {"pod_patch": "spec: { priorityClassName: absent }", "service_patch": "spec: { ports: [{ name: tcp-80, nodePort: 30080 }] }"}
        parameters = {"group": "", "kind": "ConfigMap", "namespace": "shop", "name": "spare"}
        self.apply(manifest("ConfigMap", "shop/spare", data=data),
                   manifest("GatewayClass", "spare", spec={"controllerName": "bellwether.dev/gateway", "parametersRef": parameters}),
                   gateway("shop/spare", gatewayClassName="spare"))
        self.soon("the status says why a patched pod is refused", lambda: "no PriorityClass" in str(self.get("Gateway", "shop/spare")))
        self.check("the Service is patched", self.get("Service", name)["spec"]["ports"][0]["nodePort"] == 30080)
        self.soon("there is a budget", lambda: self.exists(budget, name))
        self.soon("a class in use has a finalizer", lambda: self.get("GatewayClass", "spare")["metadata"].get("finalizers"))
        self.delete("GatewayClass", "spare")
        self.patch("ConfigMap", "shop/spare", {"data": {"disruption_budget": "false"}})
        self.soon("it is served after its deletion, and can turn the budget off", lambda: not self.exists(budget, name))
        self.apply(manifest(budget, "shop/own", spec={"selector": {"matchLabels": {f"{GROUP}/gateway-name": "spare"}}}))
        self.patch("ConfigMap", "shop/spare", {"data": {"disruption_budget": "true"}})
        for kind in ["ServiceAccount", "Service", "Deployment"]:
            self.patch(kind, name, {"metadata": {"ownerReferences": None}})
            self.soon(f"a {kind} without an owner is adopted", lambda kind=kind: self.get(kind, name)["metadata"].get("ownerReferences"))
        self.check("pods that have a budget get no second", not self.exists(budget, name))
        self.delete("Gateway", "shop/spare")
        self.soon("the class goes with its last Gateway", lambda: not self.exists("GatewayClass", "spare"))
        probes = run(f"curl -sk https://{self.writer()['status']['podIP']}:8443/{{livez,metrics}}")
        self.check("the controller is alive and has metrics", probes.startswith("ok") and "_controller_writer 1\n" in probes, probes)

    def other_controller(self) -> None:
        """Entries of another controller in the status of a route stay"""
        def parents() -> list[Json]:
            return self.get("HTTPRoute", "shop/shared")["status"]["parents"]

        self.shop()
        self.apply(route("shop/shared", "theirs", "shared.test", "app"))
        condition = {"type": "Accepted", "status": "True", "reason": "Theirs", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}
        theirs = {"controllerName": "example.com/other", "conditions": [condition],
                  "parentRef": {"group": GROUP, "kind": "Gateway", "name": "theirs"}}
        self.patch("HTTPRoute", "shop/shared", {"status": {"parents": [theirs]}}, "/status")
        self.patch("HTTPRoute", "shop/shared", {"spec": {"parentRefs": [{"name": "theirs"}, {"name": "shop"}]}})
        self.soon("our entry joins theirs", lambda: len(parents()) == 2 and theirs in parents())
        self.patch("HTTPRoute", "shop/shared", {"status": {"parents": [theirs]}}, "/status")
        self.soon("it comes back when they overwrite it", lambda: len(parents()) == 2 and theirs in parents())
        self.patch("HTTPRoute", "shop/shared", {"spec": {"parentRefs": [{"name": "theirs"}]}})
        self.soon("and goes with its parent", lambda: parents() == [theirs])

    def refusal(self) -> None:
        """A proxy cannot bind a new port, and later can"""
        address = self.shop()
        [pod] = self.pods(SHOP)
        listen = "import signal, socket; held = socket.create_server(('', 8081)); signal.pause()"
        squatter = start("squatter", f'nsenter --net --target {process_of(pod)} python3 -c "{listen}"')
        until("the port to be taken", lambda: socket.create_connection((pod["status"]["podIP"], 8081), 1).close() is None)
        with load(address, HOST) as results:
            self.apply(gateway(SHOP, HTTP, HTTPS, {"name": "more", "protocol": "HTTP", "port": 8081}))
            self.soon("the status has the proxy's reason", lambda: "error[E" in json.dumps(self.get("Gateway", SHOP)["status"]))
            self.has("Gateway", SHOP, "Programmed=False")
            squatter.kill()
            squatter.wait()
            self.address(SHOP, 8081)
        self.check("the new listener serves when its port is free", request(address, HOST, port=8081).echo.get("backend") == "app")
        self.check("no request failed", set(results) == {200}, results)
        self.check("no pod was replaced", list(map(name_of, self.pods(SHOP))) == [name_of(pod)])

    def ingress(self) -> None:
        """An Ingress is served, and gets an address and Events"""
        address = self.shop()
        parameters = {"apiGroup": GROUP, "kind": "Gateway", "scope": "Namespace", "namespace": "shop", "name": "shop"}
        path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "app", "port": {"number": 80}}}}
        rule = {"host": "old.test", "http": {"paths": [path]}}
        ingress = manifest("Ingress", "shop/old", spec={"ingressClassName": "shop", "rules": [rule]})
        ingress["metadata"]["annotations"] = {"nginx.ingress.kubernetes.io/proxy-buffer-size": "8k"}
        self.apply(manifest("IngressClass", "shop", spec={"controller": "bellwether.dev/gateway", "parameters": parameters}), ingress)
        self.soon("an Ingress is served", lambda: request(address, "old.test").status == 200)
        self.soon("it has the address", lambda: address in json.dumps(self.get("Ingress", "shop/old")["status"]))
        self.soon("an Event names an annotation without effect",
                  lambda: any("proxy-buffer-size" in event["message"] for event in self.items("Event", "shop")))

    @contextlib.contextmanager
    def without_right(self, verb: str, resource: str) -> Iterator[None]:
        role = f"{SYSTEM}:{CONTROLLER}"
        rules = self.get("ClusterRole", role)["rules"]
        fewer = copy.deepcopy(rules)
        rule = next(rule for rule in fewer if resource in rule["resources"])
        rule["resources"].remove(resource)
        fewer.append(rule | {"resources": [resource], "verbs": [each for each in rule["verbs"] if each != verb]})
        self.patch("ClusterRole", role, {"rules": [rule for rule in fewer if rule["verbs"] and rule["resources"]]})
        name, _, subresource = resource.partition("/")
        account = f"system:serviceaccount:{SYSTEM}:{CONTROLLER}"
        try:
            question = f"kubectl auth can-i {verb} {name} --subresource={subresource} --all-namespaces --as {account}"
            until("the right to end", lambda: not attempt(question)[0])
            yield
        finally:
            self.patch("ClusterRole", role, {"rules": rules})

    def rights(self) -> None:
        """Missing rights are named, and harm no traffic"""
        address = self.shop()
        with load(address, HOST) as results:
            with self.without_right("patch", "httproutes/status"), self.without_right("get", "secrets"):
                rotated = self.secret(SHOP, HOST)
                self.logged("the right to read a Secret is named", 'a right is missing: .*cannot get resource "secrets"')
                self.serves("routes are still delivered", "without-rights")
                self.logged("the right to write status is named", 'a right is missing: .*cannot patch resource "httproutes/status"')
                self.check("the old certificate stays", request(address, HOST, port=443, tls=self.tls).certificate != rotated)
            self.has("HTTPRoute", "shop/without-rights", "Accepted=True")
            self.soon("the Secret is read again", lambda: request(address, HOST, port=443, tls=self.tls).certificate == rotated)

            with self.without_right("list", "httproutes"):
                writer = name_of(self.writer())
                self.delete("Pod", next(name_of(pod) for pod in self.controllers() if name_of(pod) != writer))
                self.logged("the right to list routes is named", 'a right is missing: .*cannot list resource "httproutes"')
                [new] = [pod for pod in self.controllers() if name_of(pod) != writer]
                address_of_new = until("its address", lambda: self.get("Pod", name_of(new))["status"].get("podIP"))
                self.check("a controller without all lists serves nothing",
                           "not all objects" in run(f"curl -sk https://{address_of_new}:8443/readyz"))
            self.scale(2)
        self.check("no request failed", set(results) == {200}, results)

    def replacement(self) -> None:
        """Under load the controller is killed, and all its pods are replaced; nothing is written without a change"""
        def attached() -> int:
            return self.get("Gateway", SHOP)["status"]["listeners"][0]["attachedRoutes"]

        address = self.shop()
        for item in self.items("Gateway"):
            if item["spec"]["gatewayClassName"] == CLASS:
                self.has("Gateway", name_of(item), "Programmed=True")
        with load(address, HOST) as results:
            before = self.writes()
            routes = attached()
            writer = self.writer()
            process = process_of(writer)
            # Stopped first, so that it can neither give up the Lease nor start again.
            os.kill(process, signal.SIGSTOP)
            self.api.call("DELETE", f"/api/v1/namespaces/{SYSTEM}/pods/{writer['metadata']['name']}", {"gracePeriodSeconds": 0})
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
            self.serves("a route is delivered after the writing controller was killed", "after-kill")
            self.has("HTTPRoute", "shop/after-kill", "Accepted=True")
            self.check("the route and its status are counted as writes", self.writes() >= before + 2)
            until("the count of routes", lambda: attached() > routes)

            certificate = request(address, HOST, port=443, tls=self.tls).certificate
            self.patch("Secret", SHOP, {"stringData": {"tls.crt": "broken"}})
            self.has("Gateway", SHOP, "https:ResolvedRefs=False/InvalidCertificateRef")
            kept = f"{SYSTEM}/{CONTROLLER}-last-good"
            until("a copy", lambda: b"PRIVATE KEY" in base64.b64decode(self.get("Secret", kept)["data"]["content.json"]))
            self.scale(0)
            self.check("without a controller the Gateway serves", request(address, "after-kill.test").status == 200)
            before = self.writes()
            self.scale(2)
            self.writer()
            # Longer than a pod's poll and the controller's retries.
            time.sleep(12)
            self.check("new controllers write nothing while nothing changes", self.writes() == before, self.writes() - before)
            self.serves("and deliver the next change", "after-replacement")
            self.check("they keep the last good certificate", request(address, HOST, port=443, tls=self.tls).certificate == certificate)
            self.secret(SHOP, HOST)
        self.check(f"none of {results.total()} requests failed", set(results) == {200}, results)

    def changes(self) -> None:
        """Under load routes and endpoints change, and `helm upgrade` adds pods and replaces them"""
        address = self.shop()
        with load(address, HOST) as results:
            statuses = set()
            for number in range(20):
                self.backend(f"shop/app-{number}")
                self.apply(route(SHOP, "shop", HOST, f"app-{number}"))
                self.apply(route(f"shop/new-{number}", "shop", f"new-{number}.test", f"app-{number}"))
                end = time.monotonic() + 120
                while (status := request(address, f"new-{number}.test").status) != 200 and time.monotonic() < end:
                    statuses.add(status)
                statuses.add(status)
            self.check("new routes answer 404 and then 200", statuses - {404} == {200}, statuses)
            old = name_of(self.pods(SHOP)[0])
            since = self.get("Gateway", SHOP)["status"]["conditions"]
            run(f"helm upgrade {CONTROLLER} deploy/helm/bellwether-gateway -n {SYSTEM} --wait --set parameters.replicas=2 "
                "--set parameters.memory_limit=0.5Gi --set parameters.trusted_proxies={203.0.113.0/24,203.0.113.7}")
            self.soon("parameters of the class replace the pods", lambda: len(self.pods(SHOP)) == 2 and not self.exists("Pod", old))
            now = self.get("Gateway", SHOP)["status"]["conditions"]
            self.check("the Gateway was programmed all the time", now == since, now)
            self.patch("ConfigMap", f"{SYSTEM}/{CONTROLLER}", {"data": {"replicas": "two"}})
            self.has("GatewayClass", CLASS, "Accepted=False/InvalidParameters")
            self.serves("invalid parameters hold up no route", "beside-invalid")
            self.patch("ConfigMap", f"{SYSTEM}/{CONTROLLER}", {"data": {"replicas": "2"}})
            self.has("GatewayClass", CLASS, "Accepted=True")
        self.check(f"none of {results.total()} requests failed", set(results) == {200}, results)

    def outage(self) -> None:
        """Under load the API server is killed and started again"""
        with load(self.shop(), HOST) as results:
            self.api.kill_server()
            self.logged("the controller gives up the Lease", "no replica is known to write")
            self.api.start_server()
            self.serves("a route is delivered after the outage", "after-outage")
            self.has("HTTPRoute", "shop/after-outage", "Accepted=True")
            self.has("Gateway", SHOP, "Programmed=True")
        self.check(f"none of {results.total()} requests failed", set(results) == {200}, results)

    def silence(self) -> None:
        """Packets between the writing controller and the API server are lost"""
        self.shop()
        writer = self.writer()["status"]["podIP"]
        rules = [f"INPUT -s {writer} -p tcp --dport 6443 -j DROP", f"OUTPUT -d {writer} -p tcp --sport 6443 -j DROP"]
        readiness = f"curl -sk https://{writer}:8443/readyz"
        with contextlib.ExitStack() as undo:
            for rule in rules:
                run(f"iptables -I {rule}")
                undo.callback(run, f"iptables -D {rule}")
            self.serves("pods follow the other controller", "after-silence")
            self.soon("the first is not ready", lambda: "its view is old" in run(readiness))
            self.logged("its watches give up", "cannot watch endpointslices")
        self.soon("it is ready when it has caught up", lambda: run(readiness) == "ok")

    def patroni(self) -> None:
        """A TCPRoute follows PostgreSQL under Patroni through a switchover"""
        switchover(self)

    def lease(self) -> None:
        """A TCPRoute follows a Lease, which the proxy watches with the right that the policy's status asks for"""
        def hold(member: str) -> None:
            now = time.strftime("%Y-%m-%dT%H:%M:%S.000000Z", time.gmtime())
            self.apply(manifest("Lease", "default/db", spec={"holderIdentity": member, "leaseDurationSeconds": 600, "renewTime": now}))

        members = {"db-1": "192.0.2.31", "db-2": "192.0.2.32"}
        for member, address in members.items():
            run(f"ip address add {address}/24 dev eth0")
            self.echo(member, address=(address, 8080))
        self.apply(manifest("Service", "default/db", spec={"ports": [{"port": 80}]}))
        self.endpoints("default/db", {"": 8080}, members)
        leader = {"kubernetes_lease": {"name": "db"}}
        policy = {"targetRefs": [{"group": "", "kind": "Service", "name": "db"}], "cluster": {"leader": leader}}
        rules = [{"backendRefs": [{"name": "db", "port": 80}]}]
        self.apply(manifest("BellwetherPolicy", "default/db", spec=policy), gateway("default/db", HTTP | {"protocol": "TCP"}),
                   manifest("TCPRoute", "default/db", spec={"parentRefs": [{"name": "db"}], "rules": rules}))
        commands = self.soon("the policy's status has commands", lambda: re.findall(
            r"kubectl [^`;&\"]+", json.dumps(self.get("BellwetherPolicy", "default/db").get("status"))))
        for command in commands:
            run(command)
        hold("db-1")
        address = self.address("default/db")
        for member in members:
            hold(member)
            self.soon(f"connections reach {member} when it holds the Lease",
                      lambda member=member: all(request(address).echo["backend"] == member for _ in range(10)))

    def operations(self) -> None:
        """What docs/gateway.md says about checks, definitions, the controller's certificate and removal"""
        address = self.shop()
        manifests = run("helm template deploy/helm/bellwether-gateway")
        printed = run(f"{self.controller} translate - deploy/kubernetes/gateway/hello.yaml", manifests)
        self.check("the chart and the example are translated without a cluster", "HTTPRoute default/hello" in printed, printed)

        run("kubectl delete crd bellwetherpolicies.gateway.bellwether.dev")
        self.logged("a missing definition is named", "BellwetherPolicy is not watched")
        run("kubectl apply --server-side --force-conflicts -f deploy/helm/bellwether-gateway/crds")
        run("kubectl wait --for condition=Established crd --all")
        policy = {"targetRefs": [{"group": GROUP, "kind": "HTTPRoute", "name": "shop"}], "route": {"timeout": "50s"}}
        self.apply(manifest("BellwetherPolicy", SHOP, spec=policy))
        self.has("BellwetherPolicy", SHOP, "Accepted=True")

        with load(address, HOST) as results:
            old = list(map(name_of, self.pods(SHOP)))
            self.delete("Secret", f"{SYSTEM}/{CONTROLLER}")
            run(f"kubectl -n {SYSTEM} rollout restart deployment/{CONTROLLER}")
            self.soon("a new certificate of the controller replaces the pods", lambda: not any(self.exists("Pod", pod) for pod in old))
            self.serves("which get routes", "new-certificate")
            run(f"helm uninstall {CONTROLLER} -n {SYSTEM} --wait")
            until("the end of the controller", lambda: not self.items("Pod", SYSTEM))
            self.check("pods outlive the chart", request(address, HOST).status == 200)
            self.install()
            self.serves("and follow a new installation", "new-installation")
        self.check(f"none of {results.total()} requests failed", set(results) == {200}, results)

        self.apply(gateway(SHOP, HTTP | {"protocol": "UDP"}))
        self.has("Gateway", SHOP, "Accepted=False")
        self.check("a Gateway that is not accepted keeps its Deployment", self.exists("Deployment", f"{SHOP}-bellwether"))
        self.apply(gateway(SHOP, HTTP, HTTPS))
        self.check("and keeps its address", self.address(SHOP) == address)

    def every_status(self) -> None:
        """The API server accepts our status for every manifest of the conformance suite"""
        self.install("--set parameters.replicas=0")
        Manifests(self).check_every_status()


def main() -> int:
    every = PARTS + SLOW_PARTS
    summary = "\n".join(f"  {name:18}{getattr(Trial, name).__doc__}" for name in every)
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"parts:\n{summary}", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--controller", type=Path, default=ROOT / "target/debug/bellwether-gateway", help="goes into the image")
    parser.add_argument("--channel", choices=["standard", "experimental"], default="standard", help="of the definitions")
    parser.add_argument("parts", nargs="*", metavar="PART", choices=[*every, "all"], help=f"by default all but {', '.join(SLOW_PARTS)}")
    options = parser.parse_args()
    parts = every if "all" in options.parts else [name for name in every if name in (options.parts or PARTS)]
    began = time.monotonic()
    trial = Trial(options.controller.resolve(), options.channel)
    if "guide" not in parts:
        trial.install()
    for name in parts:
        print(f"--- {name} ({time.monotonic() - began:.0f} s)", flush=True)
        try:
            getattr(trial, name)()
        except (RuntimeError, OSError) as error:
            trial.check(f"{name} runs to its end", False, f"{error!r}\n{attempt('kubectl get pods --all-namespaces')[1]}")
        trial.keep_logs()
    print(f"{trial.failed} failed ({time.monotonic() - began:.0f} s)")
    return int(trial.failed > 0)


if __name__ == "__main__":
    sys.exit(main())
