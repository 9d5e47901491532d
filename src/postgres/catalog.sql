-- Rows for `Catalog::of`: kind, name, nature and code. Objects from OID 16384 on are not built in.
with functions as (
    select p.oid, proname, prosrc, provolatile, proparallel, proargdefaults, lanname in ('sql', 'plpgsql') as is_readable,
        lanname in ('c', 'internal') as is_compiled, coalesce(probin ~ '(uuid-ossp|pgcrypto)$', false) as is_harmless,
        prorettype = 'trigger'::regtype as is_trigger,
        -- A function of a row can be called like a column.
        case when pronargs - pronargdefaults <= 1 and typtype in ('c', 'p') then 'word' else 'function' end as kind
    from pg_proc p join pg_language l on l.oid = prolang left join pg_type t on t.oid = proargtypes[0]
    where p.oid >= 16384 and pronamespace not in (select oid from pg_namespace where nspname like 'pg\_temp\_%')
), relations as (
    select oid, relname, relkind, relpersistence, relrowsecurity, relispartition from pg_class
    where oid >= 16384 and relpersistence <> 't' and relkind not in ('i', 'I', 't')
), trees (kind, name, nature, tree, relation, is_view) as (
    select case ev_type when '1' then 'word' else 'written' end, relname, 'derived', ev_action, ev_class, ev_type = '1'
    from pg_rewrite join relations r on r.oid = ev_class where relkind <> 'm'
    union all select case when polcmd in ('r', '*') and is_using then 'word' else 'written' end, relname, 'derived', tree, polrelid, null
    from pg_policy join relations r on r.oid = polrelid and relrowsecurity,
        lateral (values (polqual, true), (polwithcheck, false)) parts (tree, is_using) where tree is not null
    union all select 'written', relname, 'plain', adbin, adrelid, null from pg_attrdef join relations r on r.oid = adrelid
    where not relispartition and adbin::text ~ 'funcid (2078|\d{5,}) '
    union all select 'written', relname, 'plain', conbin, conrelid, null from pg_constraint join relations r on r.oid = conrelid
    where not relispartition and conbin::text ~ 'funcid (2078|\d{5,}) '
    union all select 'word', typname, 'plain', conbin, 0, null from pg_constraint join pg_type t on t.oid = contypid
    where contypid >= 16384 and conbin is not null
)
select 'known', '', '', string_agg(distinct name, ' ') from (
    select proname::text from pg_proc union all select word from pg_get_keywords()
    union all select relname::text from relations where not relispartition) names (name)
union all select 'fixed', name, '', '' from pg_settings where name like '%.%' and context <> 'user'
union all select distinct 'function', proname::text, 'differs', '' from pg_proc
where oid < 16384 and (provolatile = 'v' or proparallel <> 's' or proname like 'txid\_%')
    and proname not like 'pg\_%' and proname <> 'set_config'
union all select kind, proname::text, case
        when is_readable then case provolatile when 'i' then 'immutable' when 's' then 'derived' else 'volatile' end
        -- The server can be asked for what such a trigger leaves.
        when is_compiled and is_trigger then 'volatile'
        when provolatile = 'v' and not is_harmless then 'opaque'
        when provolatile = 'i' or (is_compiled and provolatile = 's' and proparallel = 's') then 'plain'
        else 'differs' end,
    concat(pg_get_expr(proargdefaults, 0), '; ', case
        when is_readable and prosrc = '' then substring(pg_get_functiondef(oid) from '\n(?:BEGIN ATOMIC|RETURN)\s.*')
        when is_readable then prosrc
        when not is_compiled and provolatile = 's' then 'current_setting()' end)
from functions
union all select distinct kind, proname::text, 'code', '' from functions where not is_compiled
union all select 'word', relname::text, 'differs', '' from relations where relkind in ('S', 'f') or relpersistence = 'u'
-- A tree names all that is called, casts included, and needs no lock. Only the names of settings need the text.
union all select kind, name::text, nature, concat_ws(' ',
    (select string_agg(distinct case when found[1] <> 'relid' then (select format('%I()', proname) from pg_proc where oid = found[2]::oid)
            when found[2]::oid < 16384 then 'pg_class' else (select quote_ident(relname) from pg_class where oid = found[2]::oid) end, ' ')
        from regexp_matches(tree::text, ':(relid|funcid|opfuncid|aggfnoid|winfnoid) (\d+)', 'g') found
        where found[2] not in ('0', '2077', '2078', '3294')),
    case when tree::text ~ 'SQLVALUEFUNCTION :op [0-8] ' then 'now()' end,
    case when tree::text ~ 'funcid (2077|2078|3294) ' then coalesce(
        case when is_view then pg_get_viewdef(relation) when is_view is null then pg_get_expr(tree, relation) end, 'set_config()') end)
from trees
union all select 'word', parent.relname::text, 'plain', string_agg(quote_ident(child.relname), ' ')
from pg_inherits join relations parent on parent.oid = inhparent join relations child on child.oid = inhrelid group by 2
union all select distinct 'written', relname::text, 'plain', format('%I()', proname)
from pg_trigger join relations r on r.oid = tgrelid join functions f on f.oid = tgfoid
union all select distinct 'written', parent.relname::text, 'plain', format('delete from %I', child.relname)
from pg_constraint join relations parent on parent.oid = confrelid join relations child on child.oid = conrelid
where confdeltype in ('c', 'n', 'd') or confupdtype in ('c', 'n', 'd')
union all select 'function', f.proname::text, 'plain', format('%I()', part.proname)
from pg_aggregate join functions f on f.oid = aggfnoid
    join pg_proc part on part.oid in (aggtransfn, aggfinalfn, aggmtransfn, aggminvtransfn, aggmfinalfn)
union all select distinct 'operator', oprname::text, 'plain', format('%I()', proname)
from pg_operator o join pg_proc p on p.oid = oprcode where o.oid >= 16384
union all select 'word', typname::text, 'plain', format('%I()', proname)
from pg_cast join pg_type t on t.oid = casttarget join functions f on f.oid = castfunc where casttarget >= 16384
-- Only those that every role can read and set. Others with a dot are known by the definitions that read them.
union all select 'default', '', '', coalesce(string_agg(distinct lower(name), ' '), '')
from pg_db_role_setting, unnest(setconfig) entry join pg_settings on lower(name) = lower(split_part(entry, '=', 1))
where setdatabase in (0, (select oid from pg_database where datname = current_database()))
    and context = 'user' and name not like 'transaction\_%'
union all select 'logins', md5(coalesce(string_agg(s::text, ' ' order by setdatabase, setrole), '')), '', ''
from pg_db_role_setting s where setdatabase in (0, (select oid from pg_database where datname = current_database()))
-- Gives the catalog another version when the server's settings may have changed.
union all select 'version', pg_conf_load_time()::text, '', ''
