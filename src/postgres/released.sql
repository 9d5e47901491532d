-- Marks, as in catalog.rs: 1 primary, 2 time, 4 hidden, 8 hidden if written. Objects from OID 16384 on are not built in.
with recursive functions as (
    select oid, proname, prosrc, provolatile, proparallel, oid >= 16384 as is_added,
        oid >= 16384 and prosrc ~* ('set_config|advisory_lock|\m(listen|temp|temporary)\s|'
            || '(^|;|''|\mbegin|\mthen|\melse|\mloop)(\s|--[^\n]*\n)*(re)?set\s') as changes_session,
        coalesce(probin ~ '(uuid-ossp|pgcrypto)$', false) as is_harmless
    from pg_proc
), views as (
    select ev_class, ev_action::text as tree from pg_rewrite where ev_class >= 16384
        and ev_class not in (select oid from pg_class where relkind = 'm')
), uses (kind, id, used_kind, used) as (
    select distinct 'r', ev_class, case found[1] when 'relid' then 'r' else 'f' end, found[2]::oid
    from views, regexp_matches(tree, ':(relid|funcid|opfuncid|aggfnoid|winfnoid) (\d+)', 'g') found
    union all select 'r', inhparent, 'r', inhrelid from pg_inherits
    union all select 'f', aggfnoid::oid, 'f', unnest(array[aggtransfn, aggfinalfn, aggmtransfn, aggminvtransfn, aggmfinalfn])::oid
    from pg_aggregate where aggfnoid::oid >= 16384
    union all select 'f', caller.oid, 'f', called.oid
    from (select distinct oid, lower((regexp_matches(case prosrc when '' then pg_get_functiondef(oid) else prosrc end,
        '(\w+)"?\s*\(', 'g'))[1]) as name from functions where is_added and provolatile = 's') caller
    join functions called on lower(called.proname) = caller.name
    union all select 'o', oid, 'f', oprcode::oid from pg_operator where oid >= 16384
    union all select 't', casttarget, 'f', castfunc from pg_cast where oid >= 16384 and casttarget >= 16384
    union all select 't', contypid, 'f', found[1]::oid
    from pg_constraint, regexp_matches(conbin::text, 'funcid (\d+)', 'g') found where contypid >= 16384
), marked (kind, id, marks) as (
    select * from (
        select 'f', oid, case
            when changes_session or (is_added and provolatile = 'v' and not is_harmless) then 5
            when is_added then (provolatile <> 'i')::int
            when proname in ('set_config', 'setseed') or proname like 'pg%advisory_lock%' then 5
            when provolatile = 'v' or proparallel <> 's' or proname like 'pg\_%' or proname like 'txid\_%'
                or proname = 'current_setting' then 1
            when proname in ('now', 'transaction_timestamp', 'age', 'current_timestamp', 'current_date', 'current_time',
                'localtimestamp', 'localtime') then 2
            else 0 end as marks
        from functions
        union all select 'r', oid, 1 from pg_class
        where relkind not in ('i', 't') and (oid < 16384 or relkind in ('S', 'f') or relpersistence = 'u' or relrowsecurity)
        union all select 'r', ev_class, 2 from views where tree like '%SQLVALUEFUNCTION%'
        union all select 'r', tgrelid, 8 from pg_trigger join functions on functions.oid = tgfoid where changes_session
    ) own where marks > 0
    union select uses.kind, uses.id, marks from marked join uses on (used_kind, used) = (marked.kind, marked.id)
)
-- A function of a row can be called like a column.
select case when pronargs - pronargdefaults <= 1 and p.oid >= 16384 and t.typtype in ('c', 'p') then 'word' else 'function' end,
    proname::text, marks
from marked join pg_proc p on (kind, id) = ('f', p.oid) left join pg_type t on t.oid = proargtypes[0]
where p.oid >= 16384 or proname not like 'pg\_%' and proname <> 'set_config'
union select 'word', relname::text, marks from marked join pg_class on (kind, id) = ('r', oid) where oid >= 16384
union select 'word', typname::text, marks from marked join pg_type on (kind, id) = ('t', oid)
union select 'operator', oprname::text, marks from marked join pg_operator on (kind, id) = ('o', oid)
-- Gives the catalog another version when the server's settings may have changed.
union select 'word', pg_conf_load_time()::text, 0
