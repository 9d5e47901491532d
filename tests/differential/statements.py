"""The SQL that clients send, by topic.

`{name}` is replaced in the text. `$name` becomes a literal in a simple query, and usually a bound parameter in the extended protocol.
No result may depend on what other clients do.
"""

SETTINGS = {
    "search_path": ["north, public", "south, public", "public"],
    "TimeZone": ["Europe/Berlin", "America/Lima", "UTC"],
    "DateStyle": ["German", "SQL, DMY", "ISO, MDY"],
    "IntervalStyle": ["iso_8601", "postgres"],
    "application_name": ["web", "night job", ""],
    "work_mem": ["5MB", "6MB"],
    "statement_timeout": ["61s", "0"],
    "lock_timeout": ["62s", "0"],
    "extra_float_digits": ["-3", "3"],
    "bytea_output": ["escape", "hex"],
    "client_encoding": ["LATIN1", "UTF8"],
    "client_min_messages": ["error", "notice"],
    "standard_conforming_strings": ["off", "on"],
    "default_transaction_isolation": ["repeatable read", "read committed"],
    "default_transaction_read_only": ["on", "off", "off"],
    "synchronous_commit": ["off", "on"],
    "app.tenant": ["red", "green", "blue", "grün"],
}
STARTUPS = [
    {"application_name": "web"},
    {"application_name": "worker", "TimeZone": "Asia/Kolkata", "client_encoding": "UTF8"},
    {"options": "-c search_path=north,public -c statement_timeout=63s"},
    {"options": "-c search_path=south,public -c app.tenant=blue -c lock_timeout=64s", "DateStyle": "ISO, DMY"},
]
# `concat` hides the difference between an empty setting and an unset one, for which there is a scenario.
ALL_SETTINGS = "SELECT current_user, session_user, " + ", ".join(
    f"concat(current_setting('{name}', true))" for name in [*SETTINGS, "transaction_isolation", "app.audited", "app.org"]
)
OWN_ROWS = "session = $session AND turn > $turn - 5"
VALUES = "(session, turn, value) VALUES ($session, $turn, $number)"
INSERT = f"INSERT INTO entry {VALUES}"
READS = [
    "SELECT $number::int + 1",
    "SELECT name FROM item",
    "SELECT * FROM layout",
    "SELECT name FROM tenant",
    "SELECT timestamptz '2020-02-03 04:05:06+00', interval '1 day 2 hours', 1 / 3::float8, 'a'::bytea, chr(228), $word::text",
    f"SELECT turn, value, note FROM entry WHERE {OWN_ROWS} ORDER BY 1, 2, 3",
    "SELECT count(*), sum(value) FROM entry WHERE session = $session",
    ALL_SETTINGS,
]
DRAWS = [
    f"INSERT INTO {{own}} {VALUES}",
    f"INSERT INTO {{own}} {VALUES} RETURNING id",
    "SELECT nextval('{own}_id_seq')",
]
TOPICS = {
    "reads": [*READS, "", "-- nothing", "SHOW {standard}", "SELECT n, repeat('x', 700) FROM generate_series(1, $number::int * 2) n"],
    "writes": [
        INSERT,
        f"{INSERT} RETURNING value",
        f"UPDATE entry SET value = value + 1 WHERE {OWN_ROWS}",
        "DELETE FROM entry WHERE session = $session AND turn = $turn AND value < $number",
        f"WITH added AS ({INSERT} RETURNING value) SELECT value FROM added",
        f"SELECT value FROM entry WHERE {OWN_ROWS} ORDER BY 1 FOR UPDATE",
        "INSERT INTO entry VALUES ($session, $turn, length($long))",
    ],
    "sequences": [*DRAWS, f"INSERT INTO shared {VALUES}"],
    "cached": [f"INSERT INTO cached {VALUES}"],
    "errors": [
        "SELECT 1 / ($number - $number::int)",
        "SELECT 6 / (3 - n) FROM generate_series(1, 5) n",
        "SELEC 1",
        "SELECT * FROM missing",
        "SELECT $word::text::int",
        "SET work_mem = 'plenty'",
        "SET ROLE postgres",
        "INSERT INTO entry SELECT $session, $turn, 6 / (3 - n) FROM generate_series(1, 5) n",
        "INSERT INTO deferred VALUES ($session, $turn, $number - 50)",
    ],
    "settings": [
        "SET {setting} = {list}",
        "SET SESSION {setting} TO {list}",
        "SELECT set_config('{setting}', $value, false)",
        "SELECT set_config($setting, $value, false)",
        "SET TIME ZONE 'Africa/Cairo'",
        "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    ],
    "local": ["SET LOCAL {setting} = {list}", "SELECT set_config('{setting}', $value, true)", "SELECT set_config($setting, $value, true)"],
    "resets": ["RESET {setting}", "RESET {setting}", "SET {setting} TO DEFAULT", "RESET ALL", "DISCARD ALL", "DISCARD PLANS"],
    "roles": [
        "SET ROLE clerk",
        "SET LOCAL ROLE clerk",
        "SELECT set_config('role', 'clerk', false)",
        "RESET ROLE",
        "SET ROLE NONE",
        "SET SESSION AUTHORIZATION DEFAULT",
        "SELECT name FROM private",
    ],
    "functions": [
        "SELECT set_tenant($word)",
        "SELECT set_tenant_locally($word)",
        "SELECT go_to_tokyo()",
        "SELECT set_memory('7MB')",
        "SELECT item_name(), northern_name()",
        "SELECT warn($word)",
        "SELECT set_and_fail()",
        "DO 'BEGIN SET app.tenant = ''{word}''; END'",
        "CALL keep_one_of_two($session, $turn)",
        f"INSERT INTO audited {VALUES} RETURNING note",
        f"INSERT INTO audited {VALUES}",
    ],
}
LIST_STATEMENTS = "SELECT name, statement FROM pg_prepared_statements ORDER BY 1"
# State that pins a session: statements that create it, that use or look for it, and that remove it.
PINS = {
    "temporary": (
        ["CREATE TEMP TABLE scratch AS SELECT {session} AS n", "CREATE TEMP TABLE scratch (n int) ON COMMIT DROP"],
        # A plain column would carry the table's object ID, which differs between the twin databases.
        ["SELECT n + 0 FROM scratch ORDER BY 1", "INSERT INTO scratch VALUES ($number)", "SELECT to_regclass('scratch') IS NULL"],
        ["DROP TABLE IF EXISTS scratch", "DISCARD TEMP"],
    ),
    "locks": (
        ["SELECT pg_advisory_lock($session)", "SELECT pg_try_advisory_lock($session)", "SELECT pg_advisory_xact_lock($session)"],
        ["SELECT objid FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()", "SELECT pg_advisory_unlock($session)"],
        ["SELECT pg_advisory_unlock_all()"],
    ),
    "prepare": (
        ["PREPARE plan (int) AS SELECT $1 + {session}, name FROM item"],
        ["EXECUTE plan ({number})", LIST_STATEMENTS],
        ["DEALLOCATE plan", "DEALLOCATE ALL"],
    ),
    "cursors": (
        ["DECLARE held CURSOR WITH HOLD FOR SELECT {session}, generate_series(1, 9)", "DECLARE held CURSOR FOR SELECT {session}"],
        ["FETCH 2 FROM held", "MOVE 1 IN held", "SELECT name FROM pg_cursors WHERE name <> ''"],
        ["CLOSE held", "CLOSE ALL"],
    ),
    "listen": (["LISTEN channel_{session}"], ["SELECT pg_listening_channels()"], ["UNLISTEN *", "UNLISTEN channel_{session}"]),
}
