//! Generator of `docs/configuration.md`, from the tables and the list of codes.

use std::fmt::Write as _;

use super::codes::CODES;
use super::suggest::object_in;
use super::table::{FieldType, MissingValue, Table, TableRow};

const INTRODUCTION: &str = "# Configuration reference

Bellwether is configured with a YAML file. This page lists every key in that file, with its type, its default and what it does. If you are
writing your first configuration, start with [Getting started](getting-started.md) or the examples in [`config/`](../config).

```yaml
listeners:
  web: 127.0.0.1:8080
routes:
  - { cluster: app, retry: 2 }
clusters:
  app: { endpoints: [127.0.0.1:9001, 127.0.0.1:9002] }
```

This [file](#the-file) shows the three main parts. A [listener](#listener) accepts connections from clients. A [route](#route) decides where
each request goes, and can have [policy settings](#policy) such as timeouts and retries. A [cluster](#cluster) is a group of backend
servers, which are called *endpoints*.

| Command | What it does |
|---|---|
| `bellwether check` | [Validates a file](check.md), and reports each problem with a [code](#codes). |
| `bellwether config show --origin` | Prints the effective configuration, and where each value comes from. |
| `bellwether schema` | Prints this reference as a JSON Schema, for completion and validation in your editor. |

## Defaults and explicit settings

A key that you leave out has its default, and many defaults adapt to your traffic. When you configure a setting explicitly, Bellwether
applies it literally and [turns off the adaptive behaviour](resilience.md#explicit-rules), even if your value equals the default.

A setting can come from several places. From lowest to highest precedence, they are the built-in default, the `profile`, `defaults`, a named
entry of `policies`, and the route or cluster itself. Blocks are merged key by key, one level deep, and `off` clears an inherited block.
[Header edits](rewriting.md#header-edits) are merged by header name.

You can use the output of `config show` as a configuration file, and it behaves like the original. It marks the values that you did not set
with the comment `default, unless changed` or `inherited, unless changed`, and a checksum. Such a value does not count as explicit, and still
follows changes to `defaults` and `policies`. It becomes explicit if you edit it or remove the comment, so beware of tools that strip
comments. Editing an inherited block makes all the keys that it inherited explicit. A key that is marked `inherited from policy NAME` is an
error on a route that does not use that policy.

## Format

- **Many blocks have a shorthand,** in which you give only the value of their main key. `retry: 2` means `retry: { num_retries: 2 }`.
- **`off` turns a feature off,** and so does `false`.
- **Mistakes are not ignored.** An unknown key, a key without a value, and two mutually exclusive keys such as `redirect` and
  `direct_response` are all errors. Only top-level keys that start with `x-` are skipped, so you can use them to hold YAML anchors.
- **The syntax is YAML 1.2.** Anchors and `<<` merges work. Duplicate keys, tabs in indentation, tags and multiple documents are errors.
- **Values can come from environment variables and files,** with `${NAME}`, `${NAME:-default}` and `${file:/path}`. Such values are treated as
  [secrets](secrets.md). Write `$$` for a dollar sign, and therefore `$${` for a literal `${`. Nothing is substituted in keys. In a list of
  addresses, `${file:/path}` stands for [all the addresses in that file](edge.md#ip-allowlists-and-blocklists), one on each line.
- **Templates insert values from the request** into header values, redirects, `rewrite.host` and the bodies of direct responses. You can use
  `{client_ip}`, `{host}`, `{path}`, `{request_id}` and [other fields](paths.md#templates), and each is escaped to suit the place where it
  appears. Write `{lbrace}` for a literal brace before a name.
- **Files, YAML aliases and regexes have [size limits](limits.md).**

| Type | How to write it |
|---|---|
| duration | `250ms`, `5s` or `1m30s`. The units are `us`, `ms`, `s`, `m`, `h` and `d`. |
| size | `64KiB`, `10MiB` or `1GiB`. Decimal units work too, so `64KB` is 64,000 bytes. |
| percentage | `5%` or `0.1%` |
| rate | `100/s`, `600/m` or `10000/h` |
| address | `host:port`, `:8080` for all interfaces, `\"[::1]:8080\"` or `unix:/run/app.sock` |
| key | A request attribute: `client_ip`, `host`, `path`, `route`, `tls_peer` (the identity in the client's certificate), `header:NAME`, `cookie:NAME` or `query:NAME` |
| regex | A regular expression, which must match the whole value unless the key's description says otherwise |
| status | `503`, `\"500-599\"` or `\"5xx\"` |

Each block has a table below, followed by the tables of the blocks inside it. In the type column, `A | B` means either type, `T+` one value or
a list of them, `[T]` a list, and `{T}` a map from names to values. Words that are separated by spaces are the values to choose from. A
default of `—` means that the key is not set.
";

/// What `effective::widen_limits` sets. It is not in the tables, because those are also the JSON Schema.
const MESH_DEFAULTS: &str = "
### Defaults in a mesh

In a `mesh`, listeners with `original_destination` have more generous defaults, because the applications already enforce their own limits.

| block | defaults |
|---|---|
| [limits](#listenerlimits) | `max_concurrent_streams: 10000`, `max_headers: 1000`, `max_cancelled_requests: off` |
| [timeouts](#listenertimeouts) | `keep_alive: 1h`, `body_idle: off`, `body_rate: off` |
";

/// Text of the reference.
#[must_use]
pub fn markdown() -> String {
    let mut out = INTRODUCTION.to_owned();
    let tables = super::tables();
    let parents: Vec<_> = tables
        .iter()
        .map(|table| (table, parent_of(table, &tables)))
        .collect();
    push_children(&mut out, &parents, None);
    out.push_str("\n## Codes\n\n\
         Every problem in a configuration is reported with a code. An error (E) keeps the file from being loaded. A warning (W)\n\
         fails `bellwether check` only with `--strict`, and a hint (H) points out something that is valid but may be unintended.\n\n\
         | code | meaning |\n|---|---|\n");
    for (code, meaning) in CODES {
        let _infallible = writeln!(out, "| {code} | {meaning} |");
    }
    out
}

/// Appends the sections of the blocks in `parent`, each followed by its own. The root has no parent.
fn push_children(out: &mut String, tables: &[(&Table, Option<&str>)], parent: Option<&str>) {
    for (table, _) in tables.iter().filter(|(_, above)| *above == parent) {
        out.push_str(&section(table));
        if table.name == "mesh" {
            out.push_str(MESH_DEFAULTS);
        }
        push_children(out, tables, Some(table.name));
    }
}

/// A block that several tables share belongs to the one nearest to the root.
fn parent_of(child: &Table, tables: &[Table]) -> Option<&'static str> {
    let leads_to_child =
        |row: &TableRow| !row.flat && object_in(&row.ty).is_some_and(|block| block().name == child.name);
    let parent = tables.iter().find(|table| table.rows.iter().any(leads_to_child));
    parent.map(|table| table.name)
}

fn section(table: &Table) -> String {
    let title = if table.name == "root" {
        "The file"
    } else {
        table.name
    };
    let mut out = format!(
        "\n## {title}\n\n{}\n\n| key | type | default | meaning |\n|---|---|---|---|\n",
        table.doc.trim()
    );
    for row in table.rows.iter().filter(|row| !row.flat) {
        let _infallible = writeln!(
            out,
            "| {} | {} | {} | {} |",
            row.key,
            written(&row.ty),
            fallback(row),
            cell(row.doc.trim())
        );
    }
    if let Some(flat) = table.flat {
        let _infallible = writeln!(
            out,
            "| … | [{flat}](#{flat}) | | You can also set any key from that table here. |"
        );
    }
    out
}

fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}

fn fallback(row: &TableRow) -> String {
    match (row.fallback, row.shown) {
        (_, Some(shown)) => cell(shown),
        (MissingValue::Required, None) => "required".to_owned(),
        (MissingValue::Absent | MissingValue::Text("{}" | "[]"), None) => "—".to_owned(),
        (MissingValue::Text(text), None) => cell(text),
    }
}

fn written(ty: &FieldType) -> String {
    match ty {
        FieldType::Bool => "bool".to_owned(),
        FieldType::Int => "int".to_owned(),
        FieldType::Json => "JSON".to_owned(),
        FieldType::Any => "any".to_owned(),
        FieldType::Text { noun, .. } => (*noun).to_owned(),
        FieldType::Words(words) => words.join(" "),
        FieldType::Off(inner) => format!("off \\| {}", written(inner)),
        FieldType::Either(a, b) => format!("{} \\| {}", written(a), written(b)),
        FieldType::Many(inner) => format!("{}+", written(inner)),
        FieldType::List(inner) => format!("[{}]", written(inner)),
        FieldType::Map(inner) => format!("{{{}}}", written(inner)),
        FieldType::Object(table) => {
            let table = table();
            let link = format!("[{}](#{})", table.name, table.name.replace('.', ""));
            let short = table
                .short
                .and_then(|short| table.rows.iter().find(|row| row.key == short));
            match short {
                Some(row) => format!("{} \\| {link}", written(&row.ty)),
                None if table.short_true => format!("true \\| {link}"),
                None => link,
            }
        }
    }
}
