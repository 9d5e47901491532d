"""Runs the gRPC service of tests/clients, and prints its port."""

import asyncio
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2] / "clients"))
from services import start_grpc


async def main() -> None:
    server, port = await start_grpc()
    print(f"port {port}.", flush=True)
    await server.wait_for_termination()


asyncio.run(main())
