//! The check that a database still has the code that its catalog describes.
//!
//! No reset removes what an extension keeps for a session, such as a connection of dblink, and a function that was replaced directly
//! on the server may have left that unnoticed. So in a database with such an extension, the check follows every write or call.

/// The statement fails with this code if something has changed.
pub(crate) const CHANGED: &[u8] = b"22P02";

/// SQL for a hash of all `code`, or for what is `needed` here: the name of the choice, then that hash or the extensions' row versions.
macro_rules! hash_of {
    // The dependants of functions are triggers, defaults, checks, operators and casts.
    (code) => {
        "(select coalesce(pg_catalog.sum(pg_catalog.hashtext(xmin::text)), 0) from (
select xmin from pg_catalog.pg_proc where oid >= 16384 and not pg_catalog.pg_is_other_temp_schema(pronamespace)
union all select xmin from pg_catalog.pg_rewrite where oid >= 16384
union all select xmin from pg_catalog.pg_policy
union all select xmin from pg_catalog.pg_depend where refclassid = 1255 and refobjid >= 16384) code)"
    };
    // A language shows by its handler. The libraries in the list keep nothing but settings and caches.
    (needed) => {
        concat!(
            "case when exists (select from pg_proc where oid >= 16384 and provolatile = 'v'
and prorettype <> 'trigger'::regtype and 'internal'::regtype <> all (proargtypes)
and probin !~ '(^|/)(plpgsql|uuid-ossp|pgcrypto|pg_trgm|pg_stat_statements|pg_buffercache|pgstattuple|postgis-[0-9.]+)$')
then 'code ' || ",
            hash_of!(code),
            " else 'extensions ' || array_to_string(array(select xmin from pg_extension order by oid), ',') end"
        )
    };
}
pub(crate) use hash_of;

#[derive(Debug)]
pub(crate) struct CodeCheck {
    pub(crate) statement: String,
}

impl CodeCheck {
    /// Takes the value of `hash_of!(needed)`. A database without such an extension needs no check.
    pub(crate) fn new(value: &str) -> Option<Self> {
        // A cast is the cheapest way to an error, and puts its text into the server's log.
        const LOGGED: &str = "bellwether replaces this connection, because code has changed";
        let known: i64 = value.strip_prefix("code ")?.parse().ok()?;
        let statement = format!(
            "select (case {} when {known} then '0' else '{LOGGED}' end)::int",
            hash_of!(code)
        );
        Some(Self { statement })
    }
}
