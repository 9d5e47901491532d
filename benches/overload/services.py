"""Starts the real servers, with their defaults apart from the number of workers."""

import dataclasses
import sys
from pathlib import Path

import tools
from cell import Cell
from clients import Address
from scenarios import FILE

APPS = Path(__file__).resolve().parent / "apps"


@dataclasses.dataclass(frozen=True)
class Service:
    name: str
    addresses: list[Address]
    #: The workers of each endpoint.
    workers: int
    #: Where it calls the next service of a chain, and how long it waits for the response.
    calls: list[Address] = dataclasses.field(default_factory=list)
    timeout: float = 0

    def record(self, folder: Path) -> Path:
        return folder / f"{self.name}.jobs"

    def command(self, cell: Cell, address: Address, folder: Path) -> list[str]:
        bind, workers = "{}:{}".format(*address), str(self.workers)
        calls = " ".join(f"{host}:{port}" for host, port in self.calls)
        environment = ["env", f"NEXT={calls}", f"NEXT_TIMEOUT={self.timeout}", f"RECORD={self.record(folder)}"]
        if cell.server == "gunicorn":
            # Small pools use the default, a process for each worker. Large ones use threads, to save memory.
            pool = "--workers" if self.workers <= 4 else "--threads"
            return [*environment, "gunicorn", "--chdir", str(APPS), "--preload", "--bind", bind, pool, workers, "web:app"]
        if cell.server == "node":
            return [*environment, "node", str(APPS / "async.js"), bind]
        if cell.server == "puma":
            return [*environment, "puma", "-e", "production", "-b", f"tcp://{bind}", "-t", f"{workers}:{workers}", str(APPS / "app.ru")]
        return [*environment, f"PYTHONPATH={tools.GRPCIO}", sys.executable, str(APPS / "rpc.py"), bind, workers]


def file_server_command(port: int, application_port: int, folder: Path) -> list[str]:
    """An nginx that serves the static file itself, and passes all other requests to the application."""
    root = folder / f"nginx-{port}"
    (root / FILE).parent.mkdir(parents=True)
    (root / FILE).write_text("done")
    temporary = " ".join(f"{kind}_temp_path {root}/temp;" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    (root / "nginx.conf").write_text(f"""daemon off;
master_process off;
user root;
pid {root}/pid;
events {{ worker_connections 8000; }}
http {{
    access_log off;
    {temporary}
    server {{
        listen {port};
        location = /{FILE} {{ root {root}; }}
        location / {{ proxy_pass http://127.0.0.1:{application_port}; }}
    }}
}}
""")
    return ["nginx", "-e", "stderr", "-c", str(root / "nginx.conf")]
