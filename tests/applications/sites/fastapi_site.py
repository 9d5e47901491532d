"""An API with uploads, streams and a WebSocket. Responses wait at named gates, so that no scenario depends on time."""

import asyncio
import hashlib
from collections import defaultdict
from collections.abc import AsyncIterator

from fastapi import FastAPI, HTTPException, Request, Response, WebSocket
from fastapi.responses import StreamingResponse

app = FastAPI()
gates: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)


@app.post("/gates/{name}")
async def open_gate(name: str) -> None:
    gates[name].set()


@app.get("/gates/{name}")
async def wait_at_gate(name: str) -> str:
    await gates[name].wait()
    return "open"


@app.get("/stream/{name}")
async def stream(name: str, media_type: str) -> StreamingResponse:
    async def pieces() -> AsyncIterator[str]:
        try:
            for number in range(3):
                yield f"data: {number}\n\n"
                await gates[f"{name}-{number}"].wait()
        finally:
            gates[f"{name}-ended"].set()

    return StreamingResponse(pieces(), media_type=media_type)


@app.get("/broken")
async def broken() -> StreamingResponse:
    async def pieces() -> AsyncIterator[str]:
        yield "the first half"
        raise RuntimeError("the export fails")

    return StreamingResponse(pieces(), media_type="text/csv")


@app.get("/echo/")
async def echo(request: Request) -> dict[str, str]:
    return {"query": request.scope["query_string"].decode("latin-1"), "client": request.client.host, "base": str(request.base_url)}


@app.api_route("/mirror/{rest:path}", methods=["GET", "DELETE", "PATCH"])
async def mirror(request: Request) -> Response:
    """Responds with the path and body that it got, and with the headers that are named `my…`."""
    response = Response(request.scope["raw_path"] + b" " + await request.body())
    response.raw_headers += [(name, value) for name, value in request.headers.raw if name.startswith(b"my")]
    return response


@app.api_route("/status/{status}", methods=["GET", "HEAD"])
async def respond(status: int) -> Response:
    response = Response(None if status in (204, 304) else "text", status, {"retry-after": "7"})
    response.set_cookie("a", "1", expires="Fri, 01 Jan 2100 00:00:00 GMT")
    response.set_cookie("b", "2")
    return response


@app.put("/upload")
async def upload(request: Request) -> str:
    return hashlib.sha256(await request.body()).hexdigest()


@app.put("/private")
async def private() -> None:
    raise HTTPException(401, "sign in first")


@app.put("/limited")
async def limited(request: Request) -> None:
    if int(request.headers["content-length"]) > 10 << 20:
        raise HTTPException(413)


@app.websocket("/socket")
async def socket(peer: WebSocket) -> None:
    await peer.accept("echo")
    await peer.send_text(await peer.receive_text())
    await peer.send_bytes(await peer.receive_bytes())
    await peer.close(4001, "enough")


@app.websocket("/closed")
async def closed(peer: WebSocket) -> None:
    await peer.close()
