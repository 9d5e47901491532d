"""A chat that stores its answer at the end of the stream, and a user with cookies whose page reads something else meanwhile."""

from stack import Failed, HttpUser, Stack
from stacks.bearer_tokens import UVICORN_LIMITS, Uvicorn


class Chat(HttpUser):
    async def write(self, key: str) -> None:
        origin = f"http://{self.way.address()}"
        async with self.session.post(f"{origin}/stream/{key}/slowly") as stream:
            if stream.status != 200:
                raise Failed(f"{stream.status} {await stream.text()}")
            async with self.session.get(f"{origin}/healthz") as other:
                if other.status != 200:
                    raise Failed(f"{other.status} for the read beside the stream")
            if not (await stream.text()).endswith("stored\n"):
                raise Failed("the stream lacks its end")

    async def read(self, key: str) -> bool:
        status, _ = await self.request("GET", f"/stream/{key}", 200, 404)
        return status == 200


class Stream(Stack):
    name = "stream"
    application = Uvicorn
    user = Chat
    table = "stream"
    limits = UVICORN_LIMITS | {
        ("frozen-instance", "status"): "A body that has stalled cannot be told from server-sent events, which may be silent for long.",
    }
