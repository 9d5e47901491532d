-- Every row belongs to one session, and says in which of its turns it was written.
CREATE TABLE entry (
    session int, turn int, value int, note text,
    process int DEFAULT pg_backend_pid(), began timestamptz DEFAULT now()
);
CREATE INDEX ON entry (session, turn);

-- Each client has sequences of its own, so that their values do not depend on the other clients.
DO $$ BEGIN
    FOR client IN 0..5 LOOP
        EXECUTE format('CREATE TABLE serial_%s (LIKE entry INCLUDING ALL, id bigserial)', client);
        EXECUTE format('CREATE TABLE identity_%s (LIKE entry INCLUDING ALL, id bigint GENERATED ALWAYS AS IDENTITY)', client);
    END LOOP;
END $$;
CREATE TABLE shared (LIKE entry INCLUDING ALL, id bigserial PRIMARY KEY);
-- Only one pair of databases gives this sequence a cache, because that changes how the pool treats all sequences.
CREATE TABLE cached (LIKE entry INCLUDING ALL, id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY);

-- A negative value fails only at the commit.
CREATE TABLE deferred (LIKE entry INCLUDING DEFAULTS INCLUDING INDEXES);
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'refused at commit'; END $$;
CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON deferred INITIALLY DEFERRED FOR EACH ROW WHEN (new.value < 0) EXECUTE FUNCTION refuse();

CREATE TABLE audited (LIKE entry INCLUDING ALL);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    new.note := concat(current_user, ' ', current_setting('app.tenant', true), ' ', current_setting('app.audited', true));
    PERFORM set_config('app.audited', new.value::text, false);
    RETURN new;
END $$;
CREATE TRIGGER audit BEFORE INSERT ON audited FOR EACH ROW EXECUTE FUNCTION audit();

-- The search path decides what `item` means, and which columns `layout` has.
CREATE SCHEMA north;
CREATE SCHEMA south;
CREATE TABLE public.item AS SELECT 'public' AS name;
CREATE TABLE north.item AS SELECT 'north' AS name;
CREATE TABLE south.item AS SELECT 'south' AS name;
CREATE TABLE public.layout AS SELECT 1 AS a;
CREATE TABLE north.layout AS SELECT 'one' AS a, 2 AS b;

CREATE TABLE tenant AS SELECT unnest(ARRAY['red', 'green', 'blue']) AS name;
ALTER TABLE tenant ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON tenant USING (name = current_setting('app.tenant', true));

-- The numbers that `random()` returns after each client's seed.
CREATE TABLE seeded (client int, value float8 PRIMARY KEY);
DO $$ BEGIN
    FOR client IN 0..5 LOOP
        PERFORM setseed(client / 10.0);
        INSERT INTO seeded SELECT client, random() FROM generate_series(1, 200);
    END LOOP;
END $$;

CREATE FUNCTION set_tenant(text) RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.tenant', $1, false) $$;
CREATE FUNCTION set_tenant_locally(text) RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.tenant', $1, true) $$;
CREATE FUNCTION go_to_tokyo() RETURNS void LANGUAGE plpgsql AS $$ BEGIN SET TimeZone = 'Asia/Tokyo'; END $$;
CREATE FUNCTION set_memory(size text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('SET work_mem = %L', size); END $$;
CREATE FUNCTION item_name() RETURNS text LANGUAGE plpgsql STABLE AS $$ BEGIN RETURN (SELECT name FROM item); END $$;
CREATE FUNCTION northern_name() RETURNS text LANGUAGE sql SET search_path = north AS $$ SELECT name FROM item $$;
CREATE FUNCTION warn(text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'notice %', $1; RAISE WARNING 'warning'; END $$;
CREATE FUNCTION set_and_fail() RETURNS void LANGUAGE plpgsql AS $$ BEGIN SET app.tenant = 'failed'; RAISE 'failed'; END $$;
CREATE FUNCTION draw(regclass) RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN RETURN nextval($1); END $$;
CREATE FUNCTION last_drawn() RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN RETURN lastval(); END $$;
CREATE PROCEDURE keep_one_of_two(int, int) LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO entry VALUES ($1, $2, 1, 'committed');
    COMMIT;
    INSERT INTO entry VALUES ($1, $2, 2, 'rolled back');
    ROLLBACK;
END $$;

GRANT USAGE ON SCHEMA north, south TO clerk;
GRANT ALL ON ALL TABLES IN SCHEMA public, north, south TO clerk;
GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO clerk;

-- The role `clerk` may not read this one.
CREATE TABLE private AS SELECT 'private' AS name;
GRANT SELECT ON private TO shop, loader;
