//! Positions from the GTIDs of MariaDB and MySQL, as the text of a vector: one counter for each domain or source.

use std::collections::BTreeMap;

use bellwether_consistency::group::Lineage;

/// The highest sequence number of each domain in lists such as `0-1-100,1-2-7`.
pub(super) fn of_mariadb(lists: &[&str]) -> Option<String> {
    let mut counters = BTreeMap::new();
    for gtid in lists.iter().flat_map(|list| elements(list)) {
        let (domain, rest) = gtid.split_once('-')?;
        let sequence: u64 = rest.split_once('-')?.1.parse().ok()?;
        let counter = counters.entry(domain.to_owned()).or_default();
        *counter = sequence.max(*counter);
    }
    Some(text(&counters))
}

/// The counters of a set such as `UUID:1-5:7:tag:1-2`. Transactions commit out of order, so a server has only what lies before
/// its first gap; but a primary may have acknowledged those behind a gap, under its `own` UUID.
pub(super) fn of_mysql(set: &str, own: Option<&str>) -> Option<String> {
    let mut counters = BTreeMap::new();
    for element in elements(set) {
        let mut parts = element.split(':');
        let (uuid, mut tag) = (parts.next()?, "");
        for part in parts {
            if !part.starts_with(|first: char| first.is_ascii_digit()) {
                tag = part;
                continue;
            }
            let end: u64 = part.rsplit('-').next()?.parse().ok()?;
            // A short name keeps the token of a session small.
            let counter = counters.entry(Lineage::of(uuid, tag).to_string()).or_insert(end);
            if own == Some(uuid) {
                *counter = end;
            }
        }
    }
    Some(text(&counters))
}

fn elements(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|element| !element.is_empty())
}

/// A server without any transaction has a position too.
fn text(counters: &BTreeMap<String, u64>) -> String {
    let pairs: Vec<String> = counters
        .iter()
        .map(|(name, counter)| format!("{name}={counter}"))
        .collect();
    if pairs.is_empty() {
        "0=0".to_owned()
    } else {
        pairs.join(",")
    }
}

#[cfg(test)]
mod tests {
    use bellwether_consistency::group::Position;
    use bellwether_consistency::group::position::PositionType;

    use super::*;

    fn position(text: Option<String>) -> Position {
        PositionType::Vector.parse(&text.unwrap()).unwrap()
    }

    #[test]
    fn a_promoted_mariadb_has_what_it_replicated_and_what_it_wrote() {
        assert_eq!(of_mariadb(&["0-2-101", "0-1-100,\n1-1-7"]).unwrap(), "0=101,1=7");
        assert!(position(of_mariadb(&["0-1-1"])).covers(&position(of_mariadb(&[""]))));
        assert_eq!(of_mariadb(&["0-1"]), None);
    }

    #[test]
    fn a_mysql_replica_with_a_gap_lacks_what_its_primary_has_committed() {
        let primary = position(of_mysql("a:1-5:7,\nb:1-3:batch:1-2", Some("a")));
        for (set, has_all) in [
            ("a:1-7,b:1-3:batch:1-2", true),
            ("a:1-7,b:1-3:batch:1-2,c:1", true),
            ("a:1-5:7,b:1-3:batch:1-2", false),
            ("a:1-7,b:1-3:batch:1", false),
            ("", false),
        ] {
            assert_eq!(position(of_mysql(set, None)).covers(&primary), has_all, "{set}");
        }
    }
}
