#!/usr/bin/env python3
"""A consumer that works only while it leads (docs/elections.md). Usage: election-consumer.py ADDRESS"""

import itertools
import json
import sys
import time
import urllib.request

ME = sys.argv[1]                                      # as in `endpoints`: 10.0.0.11:8081
STARTED = time.time_ns() // 1_000_000


def ask(path: str, body: bytes | None = None) -> bytes:
    request = urllib.request.Request(f"http://127.0.0.1:9900{path}", body, {"content-type": "application/json"})
    with urllib.request.urlopen(request, timeout=1) as response:
        return response.read()


def handle_one_message() -> None:
    print("working", flush=True)


for seq in itertools.count(1):
    asked = time.monotonic()
    try:
        beat = {"endpoint": ME, "incarnation": STARTED, "seq": seq, "state": "up", "ttl_ms": 2000}
        ask("/v1/heartbeat", json.dumps(beat).encode())
        until = asked + json.loads(ask("/v1/leads/consumer"))["for_ms"] / 1000
    except OSError:                                   # 409, or no proxy
        until = asked
    while time.monotonic() < asked + 0.5:             # then the next heartbeat is due
        if time.monotonic() < until - 0.5:            # half a second for the last message
            handle_one_message()
        time.sleep(0.1)
