-- Rows for `Catalog::of`: kind, name, nature and code. Objects from OID 16384 on are not built in.
--
-- This query must not wait for a migration, so it reads stored trees. Printing a view, a policy or a function body as SQL would lock its tables.
with temporary as (
    select oid from pg_namespace where nspname like 'pg\_temp\_%'
), functions as (
    select p.oid, proname, pronamespace, pronargs, prosrc, provolatile, proparallel, proargdefaults, proconfig, lanname,
        lanname in ('sql', 'plpgsql') as is_readable, lanname in ('c', 'internal') as is_compiled,
        prorettype = 'trigger'::regtype as is_trigger,
        case provolatile when 'i' then 'immutable' when 's' then 'derived' else 'volatile' end as nature,
        -- The column for a `BEGIN ATOMIC` body exists from version 14 on.
        case when prosrc = '' then to_jsonb(p) ->> 'prosqlbody' end as body,
        -- A function of a row can be called like a column.
        case when pronargs - pronargdefaults <= 1 and typtype in ('c', 'p') then 'word' else 'function' end as kind
    from pg_proc p join pg_language l on l.oid = prolang left join pg_type t on t.oid = proargtypes[0]
    where p.oid >= 16384 and pronamespace not in (select oid from temporary)
), relations as (
    select oid, relname, relkind, relpersistence, relrowsecurity, relispartition from pg_class
    where oid >= 16384 and relpersistence <> 't' and relkind not in ('i', 'I', 't') /* which */
), expressions (relation, tree) as (
    select adrelid, adbin::text from pg_attrdef
    union all select conrelid, conbin::text from pg_constraint where conbin is not null
    union all select indrelid, concat(indexprs, indpred) from pg_index where indexprs is not null or indpred is not null
    union all select tgrelid, tgqual::text from pg_trigger where tgqual is not null
), trees (kind, name, nature, tree) as (
    select case ev_type when '1' then 'word' else 'written' end, relname, 'derived', ev_action::text
    from pg_rewrite join relations r on r.oid = ev_class where relkind <> 'm'
    union all select case when polcmd in ('r', '*') and is_using then 'word' else 'written' end, relname, 'derived', tree::text
    from pg_policy join relations r on r.oid = polrelid and relrowsecurity,
        lateral (values (polqual, true), (polwithcheck, false)) parts (tree, is_using) where tree is not null
    union all select 'written', relname, 'plain', tree from expressions join relations r on r.oid = relation
    where tree ~ 'funcid (2078|\d{5,}) '
    union all select 'word', typname, 'plain', conbin::text from pg_constraint join pg_type t on t.oid = contypid
    where contypid >= 16384 and conbin is not null
    union all select 'word', typname, 'plain', typdefaultbin::text from pg_type where oid >= 16384 and typdefaultbin is not null
    union all select kind, proname, nature, body from functions where body is not null
), types as (
    select oid, typname, typnamespace, typrelid from pg_type
    where oid >= 16384 and typcategory <> 'A' and typnamespace not in (select oid from temporary)
), cached (oid) as (
    select seqrelid from pg_sequence where seqcache > 1 and seqrelid in (select oid from relations)
), serials (relation, attnum, sequence) as (
    select adrelid, adnum::int, refobjid
    from pg_attrdef a join pg_depend on (classid, objid) = ('pg_attrdef'::regclass, a.oid) join pg_sequence on seqrelid = refobjid
    where exists (select from cached)
    union all select refobjid, refobjsubid, objid from pg_depend join pg_sequence on seqrelid = objid
    where classid = 'pg_class'::regclass and deptype = 'i' and exists (select from cached)
), single (relname) as (
    select relname from relations group by 1 having count(*) = 1
), repeated (typname) as (
    select typname from types group by 1 having count(*) > 1
), declared (proname, typname) as (
    -- These PL/pgSQL functions find the type of a variable through the caller's search path.
    select distinct proname, typname
    from (select distinct proname, prosrc from functions
            where lanname = 'plpgsql' and concat(proconfig) !~ '[{,]"?search_path=' and exists (select from repeated)) sources,
        regexp_matches(regexp_replace(prosrc, '--[^\n]*|/\*([^*]|\*+[^*/])*\*+/', ' ', 'g'), '\mdeclare\M(.*?)\mbegin\M', 'gi') section,
        regexp_matches(';' || section[1], ';\s*(?:declare\s+)?(?:"[^"]+"|\w+)\s+(?:constant\s+)?(?:"([^"]+)"|(\w+))', 'gi') word
        join repeated on typname = coalesce(word[1], lower(word[2]))
), ambiguous (proname, schemas, hazard) as (
    -- Types that are alike count too, because a migration can make them differ long before a catalog shows that.
    select proname, schemas, hazard from declared join (
        select typname, array_agg(typnamespace order by typnamespace) as schemas,
            case count(distinct coalesce((select string_agg(concat_ws(' ', attnum, attname, atttypid, atttypmod), ' ' order by attnum)
                from pg_attribute where attrelid = typrelid and attnum > 0), oid::text)) when 1 then 'typed' else 'mistyped' end as hazard
        from types where typname in (select typname from declared) group by 1) layouts using (typname)
)
select 'known', '', '', string_agg(distinct name, ' ') from (
    select proname::text from pg_proc union all select word from pg_get_keywords()
    union all select relname::text from relations where not relispartition) names (name)
union all select 'fixed', name, '', '' from pg_settings where name like '%.%' and context <> 'user'
union all select distinct 'function', proname::text, 'differs', '' from pg_proc
where oid < 16384 and (provolatile = 'v' or proparallel <> 's' or proname like 'txid\_%')
    and proname not like 'pg\_%' and proname <> 'set_config'
union all select distinct kind, proname::text, case
        when is_readable then nature
        -- The server can be asked for what such a trigger leaves.
        when is_compiled and is_trigger then 'volatile'
        when provolatile = 'v' and not is_compiled then 'unreadable'
        when provolatile = 'i' or (is_compiled and provolatile = 's' and proparallel = 's') then 'plain'
        else 'differs' end,
    concat(pg_get_expr(proargdefaults, 0), '; ', case
        when is_readable then prosrc
        when not is_compiled and provolatile = 's' then 'current_setting()' end)
from functions
-- A compiled function with arguments may change a setting, whereas one without them only generates a value, such as an ID.
union all select distinct kind, proname::text, 'code', '' from functions where not is_compiled or (provolatile = 'v' and pronargs > 0)
union all select distinct kind, proname::text, 'extension', case when is_compiled then extname else lanname end::text
from functions f left join pg_depend on (classid, objid, deptype) = ('pg_proc'::regclass, f.oid, 'e')
    left join pg_extension e on e.oid = refobjid
where provolatile = 'v' and not is_readable and (not is_compiled or (not is_trigger and extname is not null))
-- The server compiles a function once for each trigger, so neither a tenant's own table nor its own copy of the function is affected.
union all select distinct kind, proname::text, hazard, md5(schemas::text) from ambiguous join (
    select proname, kind, array_agg(pronamespace) as copies from functions where not is_trigger group by 1, 2) f using (proname)
where not schemas <@ copies
union all select distinct 'written', relname::text, hazard, md5(schemas::text)
from ambiguous join functions f using (proname) join pg_trigger on tgfoid = f.oid join relations r on r.oid = tgrelid
where relname not in (select typname from repeated)
union all select distinct 'written', relname::text, 'serial', '' from relations where oid in (
    select adrelid from pg_attrdef where adbin::text like '%:funcid 1574 %'
    union all select refobjid from pg_depend join relations s on s.oid = objid and s.relkind = 'S'
    where classid = 'pg_class'::regclass and refclassid = 'pg_class'::regclass)
union all select distinct 'caches', '', '', '' from cached
union all select distinct 'cached', relname::text, '', '' from serials join relations r on r.oid = relation where sequence in (select oid from cached)
union all select 'sequence', r.relname::text, min(attname::text), min(s.relname::text)
from serials join relations r on r.oid = relation join relations s on s.oid = sequence
    join pg_attribute a on (attrelid, a.attnum) = (relation, serials.attnum)
where r.relname in (select relname from single) and s.relname in (select relname from single) group by 2 having count(*) = 1
union all select 'word', relname::text, 'differs', '' from relations where relkind in ('S', 'f') or relpersistence = 'u'
-- A tree names all that is called, casts included. The name of a setting is a list of bytes, of which the first four are its length.
union all select distinct kind, name::text, nature, concat_ws(' ',
    (select string_agg(distinct case when found[1] <> 'relid' then (select format('%I()', proname) from pg_proc where oid = found[2]::oid)
            when found[2]::oid < 16384 then 'pg_class' else (select quote_ident(relname) from pg_class where oid = found[2]::oid) end, ' ')
        from regexp_matches(tree, ':(relid|funcid|opfuncid|aggfnoid|winfnoid) (\d+)', 'g') found
        where found[2] not in ('0', '2077', '2078', '3294')),
    (select string_agg(distinct format(case found[1] when '2078' then 'set_config(%L, value, false)' else 'current_setting(%L)' end,
            (select string_agg(chr(case when byte::int > 32 then byte::int else 63 end), '' order by place)
                from unnest(string_to_array(found[2], ' ')) with ordinality bytes (byte, place) where place > 4)), ' ')
        from (select array[left(call, 4), case when split_part(call, '{', 2) like 'CONST %'
                then substring(split_part(split_part(call, '}', 1), '[', 2) from '^ ([-\d ]*) \]') end] as found
            from unnest(string_to_array(tree, ':funcid ')) call where left(call, 5) in ('2077 ', '2078 ', '3294 ')) calls),
    case when strpos(tree, 'SQLVALUEFUNCTION') > 0 then concat_ws(' ', case when tree ~ 'SQLVALUEFUNCTION :op [0-8] ' then 'now()' end,
        case when tree ~ 'SQLVALUEFUNCTION :op (9|1[0-2]) ' then 'current_user' end) end,
    case when kind = 'word' and nature = 'derived' then null
        when tree ~ ':commandType [2-5] ' then 'insert' when strpos(tree, ':hasForUpdate true') > 0 then 'update' end)
from trees
union all select 'word', parent.relname::text, 'plain', string_agg(quote_ident(child.relname), ' ')
from pg_inherits join relations parent on parent.oid = inhparent join relations child on child.oid = inhrelid group by 2
union all select distinct 'written', relname::text, 'plain', quote_ident(typname)
from pg_type t cross join lateral unnest(array[t.oid, typarray]) used (id)
    join pg_depend on (refclassid, refobjid, classid) = ('pg_type'::regclass, id, 'pg_class'::regclass)
    join relations r on r.oid = objid where typtype = 'd' and t.oid >= 16384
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
union all select 'logins', coalesce(md5(string_agg(s::text, ' ' order by setdatabase, setrole)), ''), '', ''
from pg_db_role_setting s where setdatabase in (0, (select oid from pg_database where datname = current_database()))
-- Gives the catalog another version when the server's settings may have changed.
union all select 'version', pg_conf_load_time()::text, '', ''
