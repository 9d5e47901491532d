-- Changes with every row that catalog.sql reads, but not with temporary objects.
with lasting as (select oid, xmin from pg_class where oid >= 16384 and relpersistence <> 't')
select concat_ws(' ', pg_conf_load_time(), count(*), sum(hashtext(oid || ' ' || xmin))) from (
    select oid, xmin from lasting
    union all select oid, xmin from pg_proc
    where oid >= 16384 and pronamespace not in (select oid from pg_namespace where nspname like 'pg\_temp\_%')
    union all select oid, xmin from pg_rewrite where ev_class in (select oid from lasting)
    union all select oid, xmin from pg_trigger where tgrelid in (select oid from lasting)
    union all select oid, xmin from pg_attrdef where adrelid in (select oid from lasting)
    union all select inhrelid, xmin from pg_inherits where inhrelid in (select oid from lasting)
    union all select attrelid, xmin from pg_attribute
    where (attisdropped or attcollation not in (0, 100)) and attrelid in (select oid from lasting)
    union all select oid, xmin from pg_type where oid >= 16384 and typrelid = 0 and typelem = 0
    union all select oid, xmin from pg_policy
    union all select setrole, xmin from pg_db_role_setting
    union all select oid, xmin from pg_constraint where contypid >= 16384 or (contype = 'c' and conrelid in (select oid from lasting))
    union all select oid, xmin from pg_operator where oid >= 16384
    union all select oid, xmin from pg_cast where oid >= 16384
) objects
