// The lines of driver.py.
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");

const say = (text) => process.stdout.write(`${text.replace(/\s+/g, " ")}\n`);
const linger = Number(process.env.LINGER_MS);
// Libraries log with it.
console.log = console.info = console.error;

exports.table = process.env.TABLE;
exports.linger = async () => linger && sleep(linger);
exports.complain = (text) => say(`- ${text}`);

// `open` takes a URL, and gives an object with `write`, `read` and `close`.
exports.serve = (open) => {
  let notes;
  const verbs = {
    open: async (url) => void (notes = await open(url)),
    write: async (key) => void (await notes.write(key)),
    read: async (key) => ((await notes.read(key)).length ? "found" : "missing"),
    close: async () => {
      const former = notes;
      notes = undefined;
      await former?.close();
    },
  };
  const lines = readline.createInterface({ input: process.stdin });
  lines.on("close", () => process.exit());
  lines.on("line", (line) => {
    const [number, verb, argument] = line.split(" ");
    verbs[verb](argument).then(
      (answer) => say(`${number} ${answer ?? "ok"}`),
      (error) => say(`${number} error ${error.cause ?? error}`),
    );
  });
};
