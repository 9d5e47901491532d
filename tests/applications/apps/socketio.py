"""Two instances of Socket.IO, with its client in Node and in Chromium. The direct way leads to one instance."""

import json

from lab import NODE_MODULES, SITES, Lab, Way, browser_scenario, scenario

RECIPE = "Socket.IO"
TRANSPORTS = [["polling"], ["websocket"], ["polling", "websocket"]]
TALK = """async (io, url, transports) => {
    const socket = io(url, {transports, withCredentials: true, reconnection: false, forceNew: true, timeout: false});
    const next = (target, name) => new Promise((done, fail) => {
        target.once(name, done);
        socket.once('connect_error', fail).once('disconnect', reason => fail(new Error(reason)));
    });
    await next(socket, 'connect');
    if (socket.io.engine.transport.name !== transports.at(-1)) await next(socket.io.engine, 'upgrade');
    const numbers = [];
    socket.on('number', number => numbers.push(number)).emit('count', 200);
    const text = await socket.emitWithAck('echo', 'grüße');
    const bytes = new Uint8Array(await socket.emitWithAck('echo', new Uint8Array(300000).fill(7)));
    const transport = socket.io.engine.transport.name;
    const end = await next(socket.emit('leave'), 'disconnect');
    return [transport, text, bytes.reduce((sum, byte) => sum + byte), numbers.filter((number, at) => number === at + 1).length, end];
}"""


def start(lab: Lab) -> list[int]:
    ports = [lab.port(), lab.port()]
    for port in ports:
        lab.start(f"chat{port}", "node", SITES / "chat.cjs", port, NODE_PATH=str(NODE_MODULES))
        lab.wait(port)
    return ports


@scenario
def transports_in_node(way: Way) -> object:
    script = f"""Promise.all({TRANSPORTS}.map(transports => ({TALK})(require('socket.io-client').io, '{way.url}', transports)))
        .then(seen => process.stdout.write(JSON.stringify(seen), () => process.exit()))"""
    return json.loads(way.lab.run("node", "-e", script, NODE_PATH=str(NODE_MODULES), NODE_EXTRA_CA_CERTS=str(way.lab.certificate)))


@scenario
def polling_by_hand(way: Way) -> object:
    """Each request must reach the instance that has the session."""
    with way.client(params={"EIO": 4, "transport": "polling"}) as client:
        session = {"sid": json.loads(client.get("/socket.io/").text[1:])["sid"]}
        client.post("/socket.io/", params=session, content="40").raise_for_status()
        client.get("/socket.io/", params=session).raise_for_status()
        return [client.post("/socket.io/", params=session, content='42["count",0]').text for _ in range(10)]


@browser_scenario
def transports_in_a_browser(way: Way) -> object:
    browser = way.visit("/")
    return [browser.run(f"({TALK})(io, location.origin, {transports})") for transports in TRANSPORTS]
