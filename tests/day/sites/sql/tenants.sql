CREATE EXTENSION pg_trgm;
CREATE ROLE member ROLE shop;
SET ROLE shop;

CREATE FUNCTION current_tenant() RETURNS text STABLE LANGUAGE sql AS $$ SELECT current_setting('app.tenant', true) $$;
CREATE FUNCTION label(id int) RETURNS text STABLE LANGUAGE plpgsql AS $$ BEGIN RETURN to_char(id, 'FM000000'); END $$;

ALTER TABLE tenant_notes ADD tenant text, ADD title text;
CREATE INDEX ON tenant_notes USING gin (title gin_trgm_ops);
-- Each read asks for this key too, and must get the row of its own tenant and no other.
INSERT INTO tenant_notes (key, tenant, title) SELECT 'welcome', unnest('{a,b,c}'::text[]), 'note of the day';
CREATE TABLE tenant_audit (note int, tenant text, at timestamptz DEFAULT now());

CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN NEW.tenant = current_tenant(); NEW.title = 'note of the day'; RETURN NEW; END $$;
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN INSERT INTO tenant_audit VALUES (NEW.id, NEW.tenant); RETURN NULL; END $$;
CREATE TRIGGER stamp BEFORE INSERT ON tenant_notes FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE TRIGGER audit AFTER INSERT ON tenant_notes FOR EACH ROW EXECUTE FUNCTION audit();

-- The owner would see all rows, so a session that loses its role shows too.
ALTER TABLE tenant_notes ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON tenant_notes USING (tenant = current_tenant());
GRANT SELECT, INSERT ON tenant_notes, tenant_audit TO member;
GRANT USAGE ON tenant_notes_id_seq TO member;
