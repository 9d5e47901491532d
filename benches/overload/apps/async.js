// An asynchronous service. It has no worker limit and no queue, so one request never delays another. work.py describes the jobs.
"use strict";

const fs = require("node:fs");
const http = require("node:http");

// This factor means that the job begins only when the slowdown ends.
const STALL = 0;
const record = fs.openSync(process.env.RECORD, "a");

// The same clock as Python's `time.monotonic`.
const now = () => Number(process.hrtime.bigint()) / 1e9;

function duration(began, seconds, slowFrom, slowUntil, factor) {
  if (began < slowFrom || began >= slowUntil) return seconds;
  return factor === STALL ? slowUntil - began + seconds : seconds * factor;
}

function serve(request, response) {
  if (request.url === "/healthz") {
    response.end("done");
    return;
  }
  const [name, ...numbers] = request.headers["x-job"].split(" ");
  const began = now();
  setTimeout(() => {
    fs.writeSync(record, `${name} ${began} ${now()}\n`);
    response.end("done");
  }, 1000 * duration(began, ...numbers.map(Number)));
}

const [host, port] = process.argv[2].split(":");
http.createServer(serve).listen(Number(port), host);
