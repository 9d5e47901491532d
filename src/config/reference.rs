//! Generator of `docs/configuration.md`, from the tables and the list of codes.

use std::fmt::Write as _;

use super::codes::CODES;
use super::suggest::object_in;
use super::table::{FieldType, MissingValue, Table, TableRow};

const INTRODUCTION: &str = "# Configuration reference

Look up a key, with its type and default. Each block of the file has a table here, followed by the blocks inside it.

```yaml
listeners:
  web: 127.0.0.1:8080
routes:
  - { cluster: app, retry: 2 }
clusters:
  app: { endpoints: [127.0.0.1:9001, 127.0.0.1:9002] }
```

This [file](#the-file) has a [listener](#listener), a [route](#route) with a [policy](#policy), and a [cluster](#cluster). `retry: 2` is
short for `retry: { num_retries: 2 }`. More examples are in [`config/`](../config).

| command | prints |
|---|---|
| `bellwether check` | the [mistakes](check.md) in a file, each with its [code](#codes) |
| `bellwether config show --origin` | the values in force, and where each comes from |
| `bellwether schema` | this reference as JSON Schema, for editors |

The output of `config show` behaves like its input. A key with the comment `default, unless changed` or `inherited, unless changed`
only informs: it counts as not written, and follows edits of `defaults` and `policies`. The digits in the comment are a checksum of the
value. Change the value or delete the comment, and the key is [written](resilience.md#explicit-rules). So is every key after a tool has dropped the comments.
A changed block is written with all the keys that it inherited. A key that is `inherited from policy NAME` is an error where that policy is not used.

## Format

- **Short form**: many blocks can be replaced by the value of their most important key, for example `retry: 2`. The table says so.
- **Alternatives**: use either `redirect: {…}` or `direct_response: {…}`; both together are an error.
- **`off`** turns a feature off. `false` means the same.
- **Missing keys** have their default. A key without a value is an error.
- **Unknown keys** are an error, with a suggestion. Top-level keys that start with `x-` are ignored; use them for YAML anchors.
- **YAML 1.2**: duplicate keys, tabs in indentation, tags and several documents are errors; anchors and `<<` are allowed.
- **`${NAME}`, `${NAME:-default}`, `${file:/path}`** in values are replaced by environment variables and file contents, which count as
  [secrets](secrets.md). Write `$$` for a dollar sign, so `$${` for a literal `${`. Keys are taken as they are. In a list of address blocks,
  `${file:/path}` stands for [all the blocks in that file](edge.md#ip-allowlists-and-blocklists), one on each line.
- **Templates**: `{client_ip}`, `{host}`, `{path}`, `{request_id}` and [further fields](paths.md#templates) are replaced
  for each request, in header values, redirects, `rewrite.host` and bodies of direct responses. Values are
  [encoded for their place](paths.md#templates). Write `{lbrace}` for a brace before a name.
- **Precedence**, from lowest to highest: default, `profile`, `defaults`, `policies.NAME`, the route or cluster itself. Keys are merged
  one by one, in blocks one level deep. `off` clears a block. [Header edits](rewriting.md#header-edits) are merged by name.
- **Sizes** of files, aliases and regexes have [limits](limits.md).

| value | written |
|---|---|
| duration | `250ms` `5s` `1m30s` `2h` `1d` (us ms s m h d) |
| size | `64KiB` `10MiB` `1GiB`; `64KB` is 64000 |
| percentage | `5%` `0.1%` |
| rate | `100/s` `600/m` `10000/h` |
| address | `host:port`, `:8080` (all interfaces), `\"[::1]:8080\"`, `unix:/run/app.sock` |
| key | `client_ip` `host` `path` `route` `tls_peer` `header:NAME` `cookie:NAME` `query:NAME` |
| regex | the whole value must match |
| status | `503`, `\"500-599\"`, `\"5xx\"` |

Types in the tables: `A | B` is one of both, `T+` one value or a list, `[T]` a list, `{T}` a map by name. The default `—` means not set.
";

/// What `effective::widen_limits` sets. It is not in the tables, because those are also the JSON Schema.
const MESH_DEFAULTS: &str = "
### Defaults in a mesh

With `mesh`, listeners with `original_destination` have wider defaults, because the applications have limits of their own.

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
    out.push_str("\n## Codes\n\n| code | meaning |\n|---|---|\n");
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
            "| … | [{flat}](#{flat}) | | every key of that table may stand here |"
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
