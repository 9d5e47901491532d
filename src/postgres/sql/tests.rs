use super::*;
use crate::effects::{DERIVED, READS_ANY, READS_SETTINGS, SETS_LOCALLY, VOLATILE};

fn catalog() -> Catalog {
    Catalog::of(&[
        [
            "known",
            "",
            "",
            "count f lower set_config current_setting pg_advisory_unlock_all",
        ],
        ["fixed", "cron.host", "", ""],
        ["function", "random", "differs", ""],
        ["function", "mine", "opaque", ""],
        ["word", "Seq", "differs", ""],
        ["operator", "===", "plain", "chance()"],
        ["operator", "%", "plain", "similar()"],
        ["function", "similar", "plain", ""],
        // Each is listed before what it uses.
        ["word", "notes", "derived", "tenant()"],
        [
            "function",
            "tenant",
            "immutable",
            "select current_setting('App.Tenant'::text, true)",
        ],
        [
            "function",
            "host",
            "derived",
            "select current_setting('cron.host')",
        ],
        ["function", "compare", "derived", "select 1 === 2"],
        ["function", "chance", "derived", "select random()"],
        [
            "function",
            "label",
            "derived",
            "begin return case when true then lower($1) else '' end; end",
        ],
        ["function", "report", "volatile", "select count(*) from t"],
        [
            "function",
            "add_job",
            "volatile",
            "begin update jobs set a = 1; perform pg_notify('a', ''); end",
        ],
        [
            "function",
            "audit",
            "volatile",
            "begin execute format('insert into %I values ($1)', name) using new; end",
        ],
        ["function", "run", "volatile", "begin execute $1; end"],
        [
            "function",
            "enter",
            "volatile",
            "begin if true then set app.user = 1; end if; end",
        ],
        ["function", "tune", "volatile", "set work_mem = 64"],
        ["function", "log", "volatile", "insert into audited values (1)"],
        ["word", "over_audited", "derived", "audited"],
        ["written", "audited", "plain", "take()"],
        [
            "function",
            "take",
            "volatile",
            "begin perform pg_advisory_lock(1); end",
        ],
    ])
}

fn traits(text: &str) -> Traits {
    Traits::of(text.as_bytes(), &catalog())
}

#[test]
fn reads_are_told_from_all_else() {
    let is_read = |text| judge(text, &catalog()).needs_primary.is_none();
    for text in [
        "(SELECT 1);",
        "/* a /* b */ update */ table t",
        "select 'insert', $a$;delete$a$, \"update\"",
        "select random, share, seq from audited where a = 1",
        "select label(a), pg_catalog.lower(b) from notes where c % 'd'",
        "select current_setting('app.tenant')",
        "/* bellwether: replica */ select random(), report()",
        "select random() --Bellwether:Replica",
        "select '/* bellwether: primary */'",
    ] {
        assert!(is_read(text), "{text}");
    }
    for text in [
        "",
        "select 1; select 2",
        "select 1 for key share",
        "with a as (delete from t) select 1",
        "select 1 into t",
        "select RANDOM /**/ ()",
        "table \"Seq\"",
        "select a===b",
        "select compare()",
        "select report()",
        "select host()",
        "select current_setting('port')",
        "select current_setting('app.tenant' || 's')",
        "select E'\\'', pg_sleep(1) --'",
        "select U&\"a\"()",
        "select * from pg_catalog.pg_locks",
        "select 1 /* bellwether: primary */",
        "select 1 /* bellwether: primary */ /* bellwether: replica */",
        "/* bellwether: replica */ select add_job()",
        "/* bellwether: replica */ select take()",
        "/* bellwether: replica */ select pg_advisory_xact_lock(1)",
        "/* bellwether: replica */ select set_config('a.b', '', true)",
        "/* bellwether: replica */ select lastval()",
    ] {
        assert!(!is_read(text), "{text}");
    }
}

#[test]
fn effects_on_the_session_are_found() {
    let all_released = releases(SETS | LOCKS | CURSORS | LISTENS);
    let sequelize = "CREATE OR REPLACE FUNCTION pg_temp.t(OUT r \"t\") RETURNS RECORD AS $f_1$ BEGIN INSERT INTO t VALUES (1) RETURNING * INTO r; END $f_1$ LANGUAGE plpgsql";
    for (text, effects, setting) in [
        ("SET SESSION App.\"Tenant\" TO 1", SETS, Some("app.tenant")),
        ("set local.a = 1", SETS, Some("local.a")),
        ("set local a.b = 1", SETS_LOCALLY, Some("a.b")),
        ("reset time zone", SETS, Some("timezone")),
        ("set transaction read only", 0, None),
        (
            "set local synchronous_commit = off",
            SETS_LOCALLY,
            Some("synchronous_commit"),
        ),
        ("select set_config('a.b', f(1, true), false)", SETS, Some("a.b")),
        ("select set_config('a.b', $1, true)", SETS_LOCALLY, Some("a.b")),
        ("select set_config(a, b, false) from t", HIDDEN, None),
        (
            "do $$ begin perform set_config($1, $2, false); end $$",
            HIDDEN,
            None,
        ),
        (
            "do $$ begin execute format('SET LOCAL a.b = %L', c); end $$",
            SETS_LOCALLY,
            Some("a.b"),
        ),
        ("do $$ begin execute 'set a.' || b; end $$", HIDDEN, None),
        ("select run('set a.b = 1')", UNREADABLE, Some("a.b")),
        ("create temp table t () on commit drop", 0, None),
        (
            "SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL;",
            all_released,
            None,
        ),
        ("deallocate pdo_1", releases(PREPARES), None),
        ("select pg_advisory_xact_lock(1)", 0, None),
        ("update t set temp = 1", 0, None),
        ("select mine()", HIDDEN, None),
        ("select add_job(), audit()", 0, None),
        ("select run('')", UNREADABLE, None),
        ("select enter()", SETS, None),
        ("select tune()", SETS | SETS_ANY, None),
        ("table over_audited", 0, None),
        ("delete from over_audited", LOCKS, None),
        ("select log()", LOCKS, None),
        ("call add_job()", 0, None),
        ("call absent()", UNREADABLE, None),
        (sequelize, TEMPORARY, None),
        ("create temp table t ()", TEMPORARY, None),
        ("create table temp ()", TEMPORARY | DEFINES, None),
        ("create view v as select pg_temp.f()", TEMPORARY | DEFINES, None),
        ("do $$ begin delete from t; end $$", 0, None),
        ("do 'begin set a.b = ''c''; end'", SETS, Some("a.b")),
        (
            "do $$ begin execute 'create view v as select 1'; end $$",
            TEMPORARY | DEFINES,
            None,
        ),
        ("do $$ begin execute 'set ' || a; end $$", HIDDEN | DEFINES, None),
        (
            "do $$ declare s text; begin s := format('select 1 from %I', t); s := s || u; execute s; end $$",
            0,
            None,
        ),
        (
            "do $$ declare s text; begin select 'select ' || a into s from t; execute s; end $$",
            0,
            None,
        ),
        (
            "do $$ declare s text := 'select 1'; begin select a into s from t; execute s; end $$",
            UNREADABLE | DEFINES,
            None,
        ),
        (
            "do $$ declare s text := 'select 1'; begin for s in table t loop execute s; end loop; end $$",
            UNREADABLE | DEFINES,
            None,
        ),
        (
            "do $$ begin if argument is null then argument := 'select 1'; end if; execute argument; end $$",
            UNREADABLE | DEFINES,
            None,
        ),
        (
            "do $$ begin s := 'select 1'; s := 'set ' || a; execute s; end $$",
            HIDDEN | DEFINES,
            None,
        ),
        ("do $$ begin execute s; end $$", UNREADABLE | DEFINES, None),
        ("do $$ pass $$ language plpython3u", HIDDEN | DEFINES, None),
    ] {
        let relevant = (crate::effects::CHANGES_SESSION | DEFINES) & !WRITES;
        let found = traits(text);
        assert_eq!(
            (
                found.effects & relevant,
                found.settings.first().map(|name| &**name)
            ),
            (effects & relevant, setting.map(str::as_bytes)),
            "{text}"
        );
    }
}

#[test]
fn the_catalog_names_the_settings_that_its_code_uses() {
    let names: Vec<_> = catalog()
        .settings
        .iter()
        .map(|name| name.escape_ascii().to_string())
        .collect();
    assert_eq!(names, ["app.tenant", "app.user"]);
    assert_eq!(traits("table notes").effects, READS_SETTINGS | DERIVED | FOLDS);
    assert_eq!(
        traits("select audit()").effects,
        DIFFERS | READS_ANY | WRITES | DERIVED | VOLATILE | DRAWS
    );
}

#[test]
fn a_remembered_text_changes_no_judgement() {
    let (catalog, filler) = (catalog(), "t.some_column, ".repeat(10));
    let parts = [
        "",
        "a,",
        "f(1,",
        "set_config('a.b', 'c',",
        "true),",
        "'x,",
        "/* a,",
        "*/",
        "random(),",
        "notes,",
        "into x,",
        "; delete",
        "for update",
        "-- bellwether: primary\n,",
    ];
    for (first, second, third) in (0..parts.len().pow(3)).map(|n| (n % 14, n / 14 % 14, n / 196)) {
        let text = format!(
            "select {filler} {} {} b from t {}",
            parts[first], parts[second], parts[third]
        );
        let whole = Traits::new(&catalog).continued(&text, false, &catalog);
        assert_eq!(
            format!("{:?}", Traits::of_prepared(text.as_bytes(), &catalog)),
            format!("{whole:?}"),
            "{text}"
        );
    }
    let text = format!("select {filler} notes, a from t");
    assert!(remembered::columns(&text, &catalog).is_some_and(|(traits, _)| traits.has(DERIVED)));
    assert!(Traits::of_prepared(text.as_bytes(), &catalog).has(DERIVED));
    assert!(
        !Traits::of_prepared(text.as_bytes(), &Catalog::default()).has(DERIVED),
        "in another catalog"
    );
}

#[test]
fn set_config_is_judged_by_its_parameters() {
    let (all, pairs) = (
        "select set_config($1::VARCHAR, $2::VARCHAR, $3::BOOLEAN) AS a",
        "select set_config(el->>0, el->>1, true) from json_array_elements($1::json) el",
    );
    for (text, values, effects, names) in [
        (all, &["App.T", "7", "t"][..], SETS_LOCALLY, &["app.t"][..]),
        (all, &["app.t", "7", "\x01"], SETS_LOCALLY, &["app.t"]),
        (all, &["app.t", "7", "\0"], SETS_LOCALLY | SETS, &["app.t"]),
        (all, &["app.t"], SETS_LOCALLY | SETS, &["app.t"]),
        (all, &[], SETS_LOCALLY | HIDDEN, &[]),
        (
            "select set_config($1, $2, true), set_config($3, $4, true)",
            &["role", "a", "jwt.id", "7"],
            SETS_LOCALLY,
            &["role", "jwt.id"],
        ),
        (
            pairs,
            &[r#"[["role","a"],["jwt.id","7"]]"#],
            SETS_LOCALLY,
            &["role", "jwt.id"],
        ),
        (pairs, &["{"], SETS_LOCALLY | DIFFERS, &[]),
    ] {
        let mut bind = b"\0s\0\0\x01\0\x01\0\x04".to_vec();
        for value in values {
            bind.extend((value.len() as u32).to_be_bytes());
            bind.extend(value.bytes());
        }
        let found = traits(text).bound(&bind);
        assert_eq!(
            found.effects & NEEDS_PRIMARY,
            effects & NEEDS_PRIMARY,
            "{text} {values:?}"
        );
        assert!(
            found
                .settings
                .iter()
                .map(|name| &**name)
                .eq(names.iter().map(|name| name.as_bytes())),
            "{text} {values:?}"
        );
    }
}

#[test]
fn a_list_of_columns_is_not_taken_for_a_call() {
    for text in [
        "create temp table new (a int)",
        "insert into new (a) select 1",
        "select 1 from f(1) new (a)",
        "create index on new (a)",
        "with new (a) as (table t) table new",
    ] {
        assert!(!traits(text).has(UNKNOWN), "{text}");
    }
    for text in [
        "select new(1)",
        "select distinct f(1) new(1)",
        "select 1 from a join b on new(1)",
    ] {
        assert!(traits(text).has(UNKNOWN), "{text}");
    }
}

#[test]
fn a_custom_setting_in_a_tail_is_found_wherever_the_pieces_end() {
    for (text, sets) in [
        ("'); SET app.tenant = 7", true),
        ("');set session\n\"App\" . \"T\" to 7", true),
        ("'); set /* which? */ app.t = 7", true),
        ("'); select pg_catalog.set_config('a.b', '', false)", true),
        (
            "'); set local app.t = 7; set work_mem = 64; update t set a = b.c",
            false,
        ),
        ("we set off. Then it rained", false),
    ] {
        for cut in 0..text.len() {
            let (mut tail, (one, other)) = (Tail::after(&[b'x'; 2000]), text.as_bytes().split_at(cut));
            assert_eq!(tail.may_set(one) || tail.may_set(other), sets, "{text} at {cut}");
        }
    }
}

#[test]
fn numbers_in_names_are_not_taken_for_values() {
    let catalog = Catalog::of(&[["word", "a 1", "differs", ""], ["word", "t1", "differs", ""]]);
    for text in [
        "table \"a 1\"",
        "table \"a 2\"",
        "-- \"\ntable \"a 1\"",
        "select -12,3 from t1",
        "select (1e5) from t2 limit 21",
        "deallocate s1",
    ] {
        let [remembered, whole] =
            [Traits::of_query, Traits::of].map(|of| format!("{:?}", of(text.as_bytes(), &catalog)));
        assert_eq!(remembered, whole, "{text}");
    }
}

#[test]
fn only_a_write_that_may_use_a_sequence_draws_from_one() {
    let catalog = Catalog::of(&[
        ["known", "", "", "plain numbered audited"],
        ["written", "numbered", "serial", ""],
        ["written", "audited", "plain", "audit()"],
        ["function", "audit", "volatile", "insert into numbered values (1)"],
    ]);
    for (text, draws) in [
        ("insert into numbered values (1)", true),
        ("with a as (insert into public.numbered values (1)) select", true),
        ("update numbered set id = default", true),
        ("delete from audited", true),
        ("insert into created_a_moment_ago values (1)", true),
        ("select nextval('s')", true),
        ("insert into public.plain values (1)", false),
        ("update numbered set a = 1", false),
        ("table numbered", false),
    ] {
        assert_eq!(
            Traits::of(text.as_bytes(), &catalog).effects & DRAWS == DRAWS,
            draws,
            "{text}"
        );
    }
}

#[test]
fn only_a_plain_call_is_taken_for_a_signal() {
    let signal = |text: &str, parameter: &[u8]| {
        let bind = [
            b"\0\0\0\0\0\x01",
            &(parameter.len() as u32).to_be_bytes()[..],
            parameter,
        ]
        .concat();
        let found = Traits::of_query(text.as_bytes(), &catalog())
            .bound(&bind)
            .signal();
        found.map(|signal| (signal.process, signal.terminates))
    };
    let id = 1_234_567_890_u32;
    for parameter in [
        &b"1234567890"[..],
        &id.to_be_bytes(),
        &u64::from(id).to_be_bytes(),
    ] {
        assert_eq!(
            signal("SELECT pg_cancel_backend($1);", parameter),
            Some((id, false))
        );
    }
    for (text, found) in [
        ("select pg_cancel_backend(1234567890)", Some((id, false))),
        ("select * from pg_cancel_backend(1234567890)", Some((id, false))),
        (
            "select pg_catalog.pg_terminate_backend('1234567890'::int, 500) as done",
            Some((id, true)),
        ),
        ("select pg_cancel_backend(1234567890) where false", None),
        ("select pg_cancel_backend(1234567890), 1", None),
        ("select pg_cancel_backend(1234567890); select 1", None),
        ("select pg_cancel_backend(pid) from pg_stat_activity", None),
    ] {
        assert_eq!(signal(text, b""), found, "{text}");
    }
}
