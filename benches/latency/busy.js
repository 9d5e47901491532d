// A Node service whose handlers compute, so that it serves one request at a time. It blocks its event loop without using the CPU.
"use strict";

const http = require("node:http");

const neverChanged = new Int32Array(new SharedArrayBuffer(4));

function serve(request, response) {
  const seconds = Number(request.headers["x-job"].split(" ")[1]);
  Atomics.wait(neverChanged, 0, 0, 1000 * seconds);
  response.end("done");
}

const [host, port] = process.argv[2].split(":");
// Idle connections stay open, so that no request fails because it met a connection that was being closed.
http.createServer({ keepAliveTimeout: 0 }, serve).listen(Number(port), host);
