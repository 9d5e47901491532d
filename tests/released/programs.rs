//! Code written against released versions. It is type-checked and never run.

#![allow(warnings, clippy::all, reason = "released code cannot follow new lints")]

/// Imports the names from each of the modules, in a scope of its own.
macro_rules! import {
    ($($($segment:ident)::+),+ => $names:tt) => {
        $(const _: () = { use $($segment)::+::$names; };)+
    };
}

include!("paths.rs");

/// Takes a struct apart and builds it again, or matches an enum, without `..` or `_`.
macro_rules! every_part {
    (struct $($segment:ident)::+ { $($field:ident),* }) => {
        const _: () = {
            use $($segment)::+ as Table;
            fn rebuilt(Table { $($field),* }: Table) -> Table {
                Table { $($field),* }
            }
        };
    };
    (enum $($segment:ident)::+ { $($variant:ident),* }) => {
        const _: () = {
            use $($segment)::+ as Words;
            fn matched(word: Words) {
                match word {
                    $(Words::$variant => {})*
                }
            }
        };
    };
}

include!("tables.rs");
