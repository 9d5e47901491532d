//! Endpoint lists as text: the format of discovery files and of responses from HTTP sources.
//!
//! An entry is either an address or an object with an address and the same keys as `endpoints` in the configuration, so that a
//! list can be moved between the two. An invalid entry is left out and reported; only a list that cannot be parsed, or that has
//! no valid entry, is refused as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_core::status::words::one_line;
use bellwether_core::text as saved;
use serde::Deserialize;
use serde::de::Error as _;
use serde_json::Value;

use bellwether_config::yaml;
use bellwether_net::{Address, SocketAddress};

use super::event::{CHECK_PORT_LABEL, DiscoveredEndpoint, MAX_MEMBERS, normalize};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Long {
    address: String,
    #[serde(default, deserialize_with = "whole")]
    weight: Option<u32>,
    #[serde(default, deserialize_with = "text")]
    zone: Option<String>,
    #[serde(default, deserialize_with = "whole")]
    priority: Option<u8>,
    #[serde(default, deserialize_with = "whole")]
    health_check_port: Option<u16>,
    #[serde(default, deserialize_with = "text")]
    host: Option<String>,
    #[serde(default)]
    labels: Option<BTreeMap<String, Text>>,
}

/// Text, also where YAML reads it as a number or a boolean: `rack: 5`.
#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "expected text")]
enum Text {
    Written(String),
    Number(serde_json::Number),
    Bool(bool),
}

impl From<Text> for String {
    fn from(text: Text) -> Self {
        match text {
            Text::Written(text) => text.trim().to_owned(),
            Text::Number(number) => number.to_string(),
            Text::Bool(is) => is.to_string(),
        }
    }
}

fn text<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<Text>::deserialize(from)?.map(String::from))
}

/// Whole number, also as scripts and spreadsheets write it: `3.0` and `"3"`.
fn whole<'de, D, N>(from: D) -> Result<Option<N>, D::Error>
where
    D: serde::Deserializer<'de>,
    N: TryFrom<u64>,
{
    let Some(written) = text(from)? else {
        return Ok(None);
    };
    let number = written.strip_suffix(".0").unwrap_or(&written).parse::<u64>();
    let number = number.ok().and_then(|number| N::try_from(number).ok());
    let wrong = || D::Error::custom(format!("`{written}` is no whole number, or too large"));
    number.map(Some).ok_or_else(wrong)
}

/// Result of reading a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EndpointList {
    /// Valid entries, sorted and unique.
    pub(crate) members: Vec<DiscoveredEndpoint>,
    /// Invalid entries, with line and cause; `None` if there are none.
    pub(crate) left_out: Option<Arc<str>>,
}

/// Reads a list of endpoints in YAML or JSON.
///
/// # Errors
/// The reason why there is no list, or no valid entry in it.
pub(crate) fn read(bytes: &[u8]) -> Result<EndpointList, String> {
    let text = saved::decode(bytes).map_err(|error| {
        let at = error.valid_up_to();
        format!("not UTF-8 text: byte {at}; save it as UTF-8")
    })?;
    if text.contains('\0') {
        return Err(format!("the list {}", saved::HAS_NUL));
    }
    // Text copied from web pages and documents has no-break spaces.
    let entries = entries(&text.replace('\u{a0}', " ")).map_err(|why| one_line(&why))?;
    if entries.len() > MAX_MEMBERS {
        return Err(format!(
            "{} endpoints, at most {MAX_MEMBERS} are accepted",
            entries.len()
        ));
    }
    let mut members: Vec<DiscoveredEndpoint> = Vec::with_capacity(entries.len());
    let mut lines = BTreeMap::new();
    let mut wrong = Vec::new();
    for (line, value) in entries {
        match value.and_then(member) {
            Ok(member) => {
                let first = *lines.entry(member.address.to_string()).or_insert(line);
                if members.len() < lines.len() {
                    members.push(member);
                } else {
                    wrong.push(format!(
                        "line {line}: `{}` is listed twice, first in line {first}",
                        member.address
                    ));
                }
            }
            Err(why) => wrong.push(format!("line {line}: {}", one_line(&why))),
        }
    }
    let left_out = (!wrong.is_empty()).then(|| {
        let more = wrong.len().saturating_sub(SHOWN);
        wrong.truncate(SHOWN);
        let shown = wrong.join("; ");
        if more == 0 {
            shown
        } else {
            format!("{shown}; and {more} more")
        }
    });
    match left_out {
        Some(why) if members.is_empty() => Err(why),
        left_out => {
            normalize(&mut members);
            Ok(EndpointList {
                members,
                left_out: left_out.map(Arc::from),
            })
        }
    }
}

/// Like [`read`]. A long list is read on another thread, so that probes and health checks need not wait for it.
pub(super) async fn read_aside(bytes: impl AsRef<[u8]> + Send + 'static) -> Result<EndpointList, String> {
    if bytes.as_ref().len() <= 16 * 1024 {
        return read(bytes.as_ref());
    }
    let read = tokio::task::spawn_blocking(move || read(bytes.as_ref())).await;
    read.map_err(|error| error.to_string())?
}

/// Entries of a list, each with its line number.
fn entries(text: &str) -> Result<Vec<yaml::ListEntry>, String> {
    yaml::entries("the list", text).or_else(|why| {
        // JSON is YAML but for a few escapes. Each of its values follows one of these signs.
        if text.matches(['[', '{', ',', ':']).count() > yaml::MAX_LIST_VALUES {
            return Err(why);
        }
        let values: Vec<Value> = serde_json::from_str(text).or(Err(why))?;
        Ok(values.into_iter().map(|value| (1, Ok(value))).collect())
    })
}

fn member(written: Value) -> Result<DiscoveredEndpoint, String> {
    let long: Long = match written {
        Value::String(text) => return Ok(DiscoveredEndpoint::new(address(&text)?)),
        Value::Object(_) => serde_json::from_value(written).map_err(|error| error.to_string())?,
        other => {
            return Err(format!(
                "expected an address or an object with `address`, found {other}"
            ));
        }
    };
    for name in long.host.iter().chain(&long.zone) {
        printable(name)?;
    }
    Ok(DiscoveredEndpoint {
        address: address(&long.address)?,
        host: long.host.map(Arc::from),
        weight: long.weight.unwrap_or(1),
        zone: long.zone.map(Arc::from),
        priority: long.priority.unwrap_or(0),
        labels: Arc::new(
            long.labels
                .unwrap_or_default()
                .into_iter()
                .map(|(name, text)| (name, text.into()))
                .chain(
                    long.health_check_port
                        .map(|port| (CHECK_PORT_LABEL.to_owned(), port.to_string())),
                )
                .collect(),
        ),
    })
}

/// Checks an address, a host or a zone, which appear in logs and metrics.
pub(super) fn printable(text: &str) -> Result<&str, String> {
    if text.len() > MAX_NAME {
        return Err(format!("an address, host or zone has more than {MAX_NAME} bytes"));
    }
    if text.contains(char::is_control) {
        return Err(format!("`{}` has a control character", text.escape_debug()));
    }
    Ok(text)
}

/// Parses an address: `10.0.0.1:80`, `[::1]:80` or `unix:/run/app.sock`.
fn address(text: &str) -> Result<SocketAddress, String> {
    let text = printable(text.trim())?;
    let written: Address = text.parse().map_err(|error| format!("`{text}`: {error}"))?;
    match (&written, written.socket_addr()) {
        (Address::Unix(path), _) if path.is_absolute() => Ok(SocketAddress::Unix(path.as_path().into())),
        (Address::Unix(_), _) => Err(format!("`{text}`: a Unix socket needs an absolute path")),
        (_, Some(address)) if address.port() == 0 => Err(format!("`{text}`: port 0 cannot be connected to")),
        (_, Some(address)) => Ok(SocketAddress::Ip(address)),
        (Address::Tcp { .. }, None) => Err(format!(
            "`{text}` is a name; names are resolved in `endpoints` and `discovery.dns` only"
        )),
    }
}

/// Greatest number of invalid entries that are reported one by one.
const SHOWN: usize = 5;
/// Greatest length of an address, a host or a zone in bytes.
const MAX_NAME: usize = 255;

#[cfg(test)]
mod tests {
    use super::*;

    fn wrong(text: &str) -> String {
        read(text.as_bytes()).unwrap_err()
    }

    #[test]
    fn short_and_long_entries_read_alike_from_yaml_and_json() {
        let yaml = "- 10.0.0.2:80\n- address: 10.0.0.1:80\n  weight: 3\n  zone: b\n  priority: 1\n  host: app.example\n  labels: {rack: r1}\n- unix:/run/app.sock\n";
        let json = br#"["10.0.0.2:80", {"address": "10.0.0.1:80", "weight": 3, "zone": "b", "priority": 1,
            "host": "app.example", "labels": {"rack": "r1"}}, "unix:/run/app.sock"]"#;
        let list = read(yaml.as_bytes()).unwrap();
        assert_eq!(list, read(json).unwrap());
        assert_eq!(list.left_out, None);
        let read = list.members;
        assert_eq!(read.len(), 3);
        assert_eq!(
            (read[0].weight, read[0].priority, read[0].zone.as_deref()),
            (3, 1, Some("b"))
        );
        assert_eq!(read[0].host.as_deref(), Some("app.example"));
        assert_eq!(
            read[2].address,
            SocketAddress::Unix(std::path::Path::new("/run/app.sock").into())
        );
    }

    #[test]
    fn mistakes_are_named() {
        for (text, expected) in [
            ("[\"app:8080\"]", "names are resolved"),
            ("[\"10.0.0.1:0\"]", "port 0"),
            ("[\"unix:app.sock\"]", "absolute"),
            ("[{\"address\": \"10.0.0.1:80\", \"zone\": []}]", "expected"),
            (
                "[{\"address\": \"10.0.0.1:80\", \"wieght\": 1}]",
                "unknown field `wieght`",
            ),
            (
                "[8080]",
                "expected an address or an object with `address`, found 8080",
            ),
            ("{\"endpoints\": []}", "sequence"),
        ] {
            let error = wrong(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn a_bad_entry_costs_that_entry() {
        let text = "- 10.0.0.1:80\n- app:80\n- address: 10.0.0.2:80\n  weight: much\n- 10.0.0.3:80\n- 10.0.0.1:80\n- address: 10.0.0.4:80\n  address: 10.0.0.5:80\n";
        let list = read(text.as_bytes()).unwrap();
        let addresses: Vec<_> = list
            .members
            .iter()
            .map(|member| member.address.to_string())
            .collect();
        assert_eq!(addresses, ["10.0.0.1:80", "10.0.0.3:80"]);
        let why = list.left_out.unwrap();
        for expected in [
            "line 2: `app:80` is a name",
            "line 3: `much` is no whole number",
            "line 6: `10.0.0.1:80` is listed twice, first in line 1",
            "line 7: `address` stands here a second time",
        ] {
            assert!(why.contains(expected), "{why}");
        }
        let many = "- nothing\n".repeat(9) + "- 10.0.0.1:80\n";
        let why = read(many.as_bytes()).unwrap().left_out.unwrap();
        assert!(why.ends_with("; and 4 more"), "{why}");
    }

    #[test]
    fn the_same_list_is_read_however_it_was_saved() {
        let text = "# who serves\n- 10.0.0.1:80 # first\n- address: 10.0.0.2:80\n  weight: 3\n";
        let expected = read(text.as_bytes()).unwrap();
        let wide: Vec<u8> = "\u{feff}"
            .encode_utf16()
            .chain(text.encode_utf16())
            .flat_map(u16::to_le_bytes)
            .collect();
        for way in [
            text.replace('\n', "\r\n").into_bytes(),
            format!("\u{feff}{text}").into_bytes(),
            text.trim_end().as_bytes().to_vec(),
            text.replace("\n", "\t\n").into_bytes(),
            text.replace(": 3", ":\u{a0}'3.0'").into_bytes(),
            wide,
            b"[\n\t\"10.0.0.1:80\",\n\t{\n\t\t\"address\": \"10.0.0.2:80\",\n\t\t\"weight\": 3\n\t}\n]\n"
                .to_vec(),
        ] {
            assert_eq!(
                read(&way).as_ref(),
                Ok(&expected),
                "{}",
                String::from_utf8_lossy(&way)
            );
        }
        assert!(read(b"# caf\xe9\n[]").unwrap_err().contains("save it as UTF-8"));
    }

    #[test]
    fn yaml_says_where_it_is_wrong_and_numbers_may_be_meant_as_text() {
        let error = wrong("- 10.0.0.1:80\n- [\n");
        assert!(error.starts_with("line "), "{error}");
        let text =
            "- { address: 10.0.0.1:80, zone: 1, weight: 2, labels: { rack: 05, new: true, of: '7' } }\n";
        let read = &read(text.as_bytes()).unwrap().members[0];
        assert_eq!((read.zone.as_deref(), read.weight), (Some("1"), 2));
        let labels: Vec<_> = read
            .labels
            .iter()
            .map(|(name, text)| (&**name, &**text))
            .collect();
        assert_eq!(labels, [("new", "true"), ("of", "7"), ("rack", "05")]);
    }

    #[test]
    fn an_empty_list_is_a_list_and_an_empty_file_is_not() {
        assert_eq!(read(b"[]"), Ok(EndpointList::default()));
        assert!(wrong("").contains("write `[]`"));
    }
}
