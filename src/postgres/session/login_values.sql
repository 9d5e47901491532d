-- Rows for `LoginValues`: name, source, and the value as hexadecimal digits. This runs under the client's role and search path.
set transaction isolation level read committed;
with listed as (
    select pg_catalog.lower(name) as name, source, context from pg_catalog.pg_settings
), triggers as (
    select from pg_catalog.pg_event_trigger where evtevent = 'login' and evtenabled <> 'D'
), custom (name, source) as (
    select pg_catalog.lower(pg_catalog.split_part(entry, '=', 1)), 'user' from pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) entry
    where setrole in (0, (select oid from pg_catalog.pg_roles where rolname = session_user))
        and setdatabase in (0, (select oid from pg_catalog.pg_database where datname = pg_catalog.current_database()))
    -- The server reveals a custom setting only to those who know its name, and a trigger may call any function.
    union select pg_catalog.lower(found[1]), 'session'
    from pg_catalog.pg_proc, pg_catalog.regexp_matches(prosrc, $$(?:set_config\s*\(\s*'+|\mset\s+(?:session\s+)?"?)(\w+(?:\.\w+)+)$$, 'gi') found
    where exists (select from triggers) and pg_proc.oid >= 16384
)
select name, source, pg_catalog.encode(pg_catalog.convert_to(pg_catalog.current_setting(name, true), pg_catalog.getdatabaseencoding()), 'hex') from (
    select name, source from listed
    where context = 'user' and name not in ('application_name', 'transaction_isolation', 'transaction_read_only', 'transaction_deferrable')
    union all select name, source from custom where pg_catalog.strpos(name, '.') > 0 and name not in (select name from listed)
    union all select 'role', 'session' where exists (select from triggers) and pg_catalog.current_setting('role') <> 'none'
) settings
union all select '', 'trigger', '' where exists (select from triggers)
union all select '', 'free', (pg_catalog.current_setting('max_connections')::int - pg_catalog.current_setting('superuser_reserved_connections')::int
    - coalesce(pg_catalog.current_setting('reserved_connections', true)::int, 0) - pg_catalog.sum(pg_catalog.pg_stat_get_db_numbackends(oid)))::text
from pg_catalog.pg_database
