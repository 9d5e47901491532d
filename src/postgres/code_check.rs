//! The check in a handover that a database still has the code that its catalog describes.
//!
//! No reset removes what an extension keeps for a session, such as a connection of dblink. A function that was replaced past the
//! proxy may have left that unseen. So a database with such an extension has all its code compared, and any other its extensions.

/// The statement fails with this code if something has changed.
pub(crate) const CHANGED: &[u8] = b"22P02";

/// SQL for a hash of the `extensions`, of all `code`, or of what is `needed` here. The last begins with the name of the choice.
macro_rules! hash_of {
    (extensions) => {
        "(select coalesce(pg_catalog.sum(xmin::text::int8), 0) from pg_catalog.pg_extension)"
    };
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
            " else 'extensions ' || ",
            hash_of!(extensions),
            " end"
        )
    };
}
pub(crate) use hash_of;

#[derive(Debug)]
pub(crate) struct CodeCheck {
    pub(crate) statement: String,
    /// Otherwise only after a write, or after a function, view or policy of the catalog.
    pub(crate) is_always_due: bool,
}

impl CodeCheck {
    /// From the value of `hash_of!(needed)`.
    pub(crate) fn new(value: &str) -> Option<Self> {
        let (choice, known) = value.split_once(' ')?;
        let (is_always_due, known) = (choice == "code", known.parse::<i64>().ok()?);
        let present = if is_always_due {
            hash_of!(code)
        } else {
            hash_of!(extensions)
        };
        // A cast is the cheapest way to an error, and puts its text into the server's log.
        let statement = format!(
            "select (case {present} when {known} then '0' else 'bellwether replaces this connection, because code has changed' end)::int"
        );
        Some(Self {
            statement,
            is_always_due,
        })
    }
}
