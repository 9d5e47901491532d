"""What `bellwether status` said during a lab, and whether that was true."""

import asyncio
import json
import time

from faults import Fault, Named

#: It names a cause within this time, and is clear this long after the end.
LIMIT = 10.0
#: Problems of the machine that runs the labs. They are true, so they neither name the fault nor are a false alarm.
MACHINE = {"slow_machine", "overload"}
#: A fault that need not be named must be, once it has cost so many requests.
NOTICEABLE = 10


async def watch(admin: int, samples: list[dict]) -> None:
    """Appends the problems of the overview twice a second, until it is cancelled; None where no overview came."""
    while True:
        try:
            async with asyncio.timeout(2):
                problems = list((await overview(admin)).get("problems", {}).values())
        except (OSError, ValueError):
            problems = None
        samples.append({"at": time.monotonic(), "problems": problems})
        await asyncio.sleep(0.5)


async def overview(admin: int) -> dict:
    reader, writer = await asyncio.open_connection("127.0.0.1", admin)
    try:
        writer.write(f"GET /api/v1/overview HTTP/1.0\r\nhost: 127.0.0.1:{admin}\r\n\r\n".encode())
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    finally:
        writer.close()
    if head.split(b" ")[1:2] != [b"200"]:
        raise ValueError(head)
    return json.loads(body)


def changes(samples: list[dict], began: float, addresses: dict[int, str]) -> list[dict]:
    """The samples that differ from the one before, in seconds since the fault began. Endpoints appear by their number."""
    found = []
    last = "nothing yet"
    for sample in samples:
        problems = sample["problems"] and [summary(problem, addresses) for problem in sample["problems"]]
        essence = problems and [(problem["cause"], problem["state"], problem["endpoints"]) for problem in problems]
        if essence != last:
            found.append({"at": round(sample["at"] - began, 2), "problems": problems})
        last = essence
    return found


def summary(problem: dict, addresses: dict[int, str]) -> dict:
    text = " ".join(str(problem.get(member, "")) for member in ("title", "why", "endpoint"))
    return {
        "cause": problem["cause"],
        "state": problem["state"],
        "endpoints": [number for number, address in addresses.items() if address in text],
        "text": text.strip(),
    }


def relevant(change: dict) -> list[dict]:
    return [problem for problem in change["problems"] or [] if problem["cause"] not in MACHINE]


def names(fault: Fault, problem: dict) -> bool:
    if fault.named is Named.ENDPOINT:
        return bool(set(problem["endpoints"]) & set(fault.bad))
    if fault.named is Named.SERVICE:
        return problem["state"] in ("refusing", "waiting")
    return True


def named_after(fault: Fault, row: dict) -> float | None:
    naming = (change for change in row["status"] if any(names(fault, problem) for problem in relevant(change)))
    return next((change["at"] for change in naming if change["at"] >= 0), None)


def clear_after(row: dict) -> float | None:
    """Seconds from the end of the fault until it had nothing more to say; None if that never came."""
    since = None
    for change in row["status"]:
        if relevant(change) or change["problems"] is None:
            since = None
        elif since is None:
            since = change["at"]
    return None if since is None else max(since - row["lasted"], 0.0)


def errors(fault: Fault, row: dict) -> list[str]:
    found = []
    lost = row["lost"]["get"] + row["lost"]["post"]
    is_harmless = fault.named is Named.NEVER and not lost
    if alarms := [problem for change in row["status"] if change["at"] < 0 or is_harmless for problem in relevant(change)]:
        found.append(f"false alarm {alarms[0]['cause']}")
    if fault.named in (Named.ENDPOINT, Named.SERVICE) or lost >= NOTICEABLE:
        after = named_after(fault, row)
        if after is None or after > LIMIT:
            found.append("cause not named" if after is None else f"cause named after {after:.1f} s")
    after = clear_after(row)
    if after is None or after > LIMIT:
        found.append("not clear at the end" if after is None else f"clear after {after:.1f} s")
    return found


def saw_busy_machine(row: dict) -> bool:
    return any(problem["cause"] in MACHINE for change in row.get("status", []) for problem in change["problems"] or [])
