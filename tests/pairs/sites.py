"""The service of one cell: a route, its clusters and their servers. Features change it, and faults break it."""

from collections import defaultdict

from record import Record
from servers import Database, Server

MAIN = "main"
#: Quicker than the default, so that a cell can be short.
HEALTH_CHECK = {"path": "/health", "interval": "2s", "timeout": "1s", "unhealthy_threshold": 2}


class Site:
    """Without features, it has three servers in one cluster with a health check, and the defaults for everything else."""

    def __init__(self, name, features):
        self.name = name
        self.record = Record()
        self.database = Database()
        #: By cluster, the requests that its servers are working on, and those of them that the proxy still waits for.
        self.working = defaultdict(set)
        self.awaited = defaultdict(set)
        self.servers = []
        #: What the visitors do. A GET is for a popular page, and a write is read back unless the service gets no reads at all.
        self.visits = ("GET", "GET", "POST", "POST", "PUT")
        self.route = {}
        #: The clusters between which the route divides its requests. They all get the keys in `cluster`.
        self.weights = {MAIN: 100}
        self.cluster = {}
        self.health_check = HEALTH_CHECK
        for number in range(3):
            self.add(f"{MAIN}{number}", MAIN)
        for feature in features:
            feature.configure(self)

    def add(self, name, cluster, **options):
        self.servers.append(Server(self, name, cluster, **options))
        return self.servers[-1]

    def main_servers(self):
        return [server for server in self.servers if server.cluster == MAIN and not server.is_spare]

    def cluster_name(self, cluster):
        return f"{self.name}-{cluster}"

    def busy(self):
        return max((len(self.working[cluster]) for cluster in self.weights), default=0)

    def route_configuration(self):
        weights = {self.cluster_name(cluster): weight for cluster, weight in self.weights.items()}
        action = {"weighted_clusters": weights} if len(weights) > 1 else {"cluster": self.cluster_name(MAIN)}
        return {"name": self.name, "match": {"host": f"{self.name}.test"}, **action, **self.route}

    def cluster_configurations(self):
        clusters = {}
        for server in self.servers:
            settings = self.cluster if server.cluster in self.weights else {}
            empty = {"endpoints": [], "health_check": self.health_check, **settings}
            cluster = clusters.setdefault(self.cluster_name(server.cluster), empty)
            cluster["endpoints"].append({"address": server.address, **server.settings})
        return clusters

    def close(self):
        for server in self.servers:
            server.close()
