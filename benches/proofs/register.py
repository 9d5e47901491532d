#!/usr/bin/env python3
"""A small replicated register with an HTTP face: what somebody's own service with a leader looks like.

    register.py NAME ADDRESS PORT

One member leads and sends its log to the others (at PORT + 1); a write is answered when one of them has it too, so whoever
has the longest log may lead next. Nobody elects here: the lab says who leads, with an epoch that grows, as an operator's
tool would. It refuses writes when it does not lead (421) and writes that are stamped with an older epoch than its own (409).
"""

import asyncio
import json
import sys
import urllib.parse


class Member:
    def __init__(self, name, address, port):
        self.name, self.address, self.port = name, address, port
        self.log, self.data, self.epoch, self.leads = [], {}, 0, False
        #: How much each follower has said that it has; woken when that or the log grows.
        self.has, self.news = {}, asyncio.Condition()
        self.following = None
        #: How long it takes to apply a write that it follows.
        self.lag = 0.0

    async def serve(self):
        http = await asyncio.start_server(self.clients, self.address, self.port)
        log = await asyncio.start_server(self.followers, self.address, self.port + 1)
        async with http, log:
            await asyncio.gather(http.serve_forever(), log.serve_forever())

    async def clients(self, reader, writer):
        try:
            while True:
                head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")
                fields = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in head[1:])}
                body = await reader.readexactly(int(fields.get("content-length", 0)))
                method, target, _ = head[0].split(" ")
                status, answer, more = await self.answer(method, urllib.parse.urlsplit(target), fields, body)
                text = json.dumps(answer).encode()
                lines = [f"HTTP/1.1 {status} -", "content-type: application/json", f"content-length: {len(text)}", *more]
                writer.write("\r\n".join(lines).encode() + b"\r\n\r\n" + text)
        except (OSError, EOFError):
            writer.close()

    async def answer(self, method, target, fields, body):
        """Status, content and further fields."""
        asked = dict(urllib.parse.parse_qsl(target.query))
        match method, target.path:
            case "GET", "/replication":
                role = "leader" if self.leads else "replica"
                return 200, {"role": role, "epoch": self.epoch, "position": len(self.log)}, []
            case "GET", "/primary":
                return 200 if self.leads else 503, {}, []
            case "GET", "/log":
                return 200, self.log, []
            case "POST", "/lead":
                self.leads, self.epoch = True, int(asked["epoch"])
                self.has.clear()
                return 200, {}, []
            case "POST", "/follow":
                self.leads, self.epoch = False, int(asked["epoch"])
                self.lag = float(asked.get("lag", 0))
                if self.following:
                    self.following.cancel()
                self.following = asyncio.create_task(self.follow(asked["host"], int(asked["port"]) + 1))
                return 200, {}, []
            case "GET", path:
                return 200, {"value": self.data.get(path), "member": self.name}, []
            case "PUT", path:
                return await self.write(path, json.loads(body), fields)
        return 405, {}, []

    async def write(self, key, value, fields):
        if not self.leads:
            return 421, {"error": "another one leads"}, []
        stamp = fields.get("x-bellwether-epoch", "")
        if stamp and int(stamp.rpartition(";")[2]) < self.epoch:
            return 409, {"error": "an old epoch"}, [f"x-bellwether-stale-epoch: {self.epoch}"]
        self.apply(key, value)
        position = len(self.log)
        async with self.news:
            self.news.notify_all()
            try:
                async with asyncio.timeout(2):
                    await self.news.wait_for(lambda: any(has >= position for has in self.has.values()))
            except TimeoutError:
                return 504, {"error": "nobody else has it yet"}, []
        return 200, {"member": self.name}, []

    def apply(self, key, value):
        self.log.append([key, value])
        self.data[key] = value

    async def followers(self, reader, writer):
        """Sends the log, and takes note of how much has arrived."""
        whom = object()
        try:
            sent = self.has[whom] = int(await reader.readline())
            hearing = asyncio.create_task(self.hear(whom, reader))
            while not hearing.done():
                async with self.news:
                    await self.news.wait_for(lambda sent=sent: len(self.log) > sent or hearing.done())
                for entry in self.log[sent:]:
                    writer.write(json.dumps(entry).encode() + b"\n")
                sent = len(self.log)
        except (OSError, EOFError, ValueError):
            pass
        finally:
            self.has.pop(whom, None)
            writer.close()

    async def hear(self, whom, reader):
        while line := await reader.readline():
            async with self.news:
                self.has[whom] = int(line)
                self.news.notify_all()
        async with self.news:
            self.news.notify_all()

    async def follow(self, host, port):
        while True:
            try:
                reader, writer = await asyncio.open_connection(host, port)
                writer.write(f"{len(self.log)}\n".encode())
                while line := await reader.readline():
                    if self.lag:
                        await asyncio.sleep(self.lag)
                    self.apply(*json.loads(line))
                    writer.write(f"{len(self.log)}\n".encode())
                writer.close()
            except OSError:
                pass
            await asyncio.sleep(0.1)


if __name__ == "__main__":
    asyncio.run(Member(sys.argv[1], sys.argv[2], int(sys.argv[3])).serve())
