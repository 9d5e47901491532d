const { randomUUID } = require("node:crypto");
const { EventEmitter, once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const { Logger, makeWorkerUtils, run } = require("graphile-worker");
const { complain, serve, table } = require("./lines.cjs");

// A job may run twice, so it is idempotent. A job that was added twice stores its key twice.
const STORE = `with first as (insert into graphile_done values ($1, $2) on conflict do nothing returning key)
  insert into ${table} (key) select key from first`;
// Half seconds, in all twice the time between two polls of the worker.
const PATIENCE = 8;

const logger = new Logger(() => (level, message) => level === "error" && complain(message));

serve(async (connectionString) => {
  // The workers of other users must not take these jobs.
  const task = `store-${randomUUID()}`;
  const stored = new EventEmitter();
  const store = async ({ key }, { job, query }) => {
    await query(STORE, [key, job.id]);
    stored.emit(key);
  };
  const utils = await makeWorkerUtils({ connectionString, logger });
  const runner = await run({ connectionString, logger, taskList: { [task]: store } });
  let isClosed = false;
  runner.promise.finally(() => isClosed || process.exit(1));
  const query = (text, values) => utils.withPgClient((client) => client.query(text, values));
  return {
    write: async (key) => {
      const done = once(stored, key);
      await utils.addJob(task, { key });
      for (let turn = 0; turn < PATIENCE; turn++) {
        if (await Promise.race([done, sleep(500)])) return;
        // Only the time counts in which the primary answers.
        await query("show port");
      }
      throw new Error("the job was not done");
    },
    read: async (key) => (await query(`SELECT id, key FROM ${table} WHERE key = $1`, [key])).rows,
    close: async () => {
      isClosed = true;
      await runner.stop();
      await utils.release();
    },
  };
});
