const { eq } = require("drizzle-orm");
const { pgTable, serial, text } = require("drizzle-orm/pg-core");
const { drizzle } = require("drizzle-orm/postgres-js");
const { linger, serve, table } = require("./lines.cjs");

const notes = pgTable(table, { id: serial().primaryKey(), key: text() });

serve((url) => {
  const db = drizzle(url);
  return {
    write: (key) =>
      db.transaction(async (transaction) => {
        await transaction.insert(notes).values({ key });
        await linger();
      }),
    read: (key) => db.select().from(notes).where(eq(notes.key, key)),
    close: () => db.$client.end({ timeout: 1 }),
  };
});
