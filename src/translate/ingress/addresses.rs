//! Lists of `allow` and `deny`, in which the first block with the client's address decides, as the blocks that are admitted.

use ipnet::IpNet;

use crate::policy::allow;

/// Each denied address can split what is admitted once for each of its bits.
const MAX_BLOCKS: usize = 50_000;

#[derive(Clone, Default)]
pub(crate) struct AddressRules(Vec<(bool, IpNet)>);

fn everybody() -> impl Iterator<Item = IpNet> {
    ["0.0.0.0/0", "::/0"].into_iter().filter_map(allow::block)
}

impl AddressRules {
    /// The parts of a block that are in none of `denied`.
    pub(crate) fn difference(block: IpNet, denied: &[IpNet]) -> Vec<String> {
        let rules = denied
            .iter()
            .map(|denied| (false, *denied))
            .chain([(true, block)]);
        Self(rules.collect()).admitted(false).unwrap_or_default()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn push(&mut self, is_allowed: bool, text: &str) -> Result<(), String> {
        match allow::block(text) {
            Some(block) => self.0.push((is_allowed, block)),
            None if text == "all" => self.0.extend(everybody().map(|block| (is_allowed, block))),
            None => return Err(format!("`{text}` is not an address or a block of addresses")),
        }
        Ok(())
    }

    pub(super) fn extend(&mut self, later: &Self) {
        self.0.extend_from_slice(&later.0);
    }

    /// Sorted. `admits_others` is the verdict on an address that no rule has.
    pub(super) fn admitted(&self, admits_others: bool) -> Result<Vec<String>, String> {
        let mut admitted = Vec::new();
        let rules: Vec<_> = self.0.iter().collect();
        for family in everybody() {
            collect(family, &rules, admits_others, &mut admitted);
        }
        match admitted.len() > MAX_BLOCKS {
            true => Err(format!(
                "the addresses that are admitted make more than {MAX_BLOCKS} blocks"
            )),
            false => Ok(admitted),
        }
    }
}

/// Halves a block until one rule decides about all of it.
fn collect(block: IpNet, rules: &[&(bool, IpNet)], admits_others: bool, admitted: &mut Vec<String>) {
    let overlapping = rules
        .iter()
        .filter(|(_, other)| other.contains(&block) || block.contains(other));
    let rules: Vec<_> = overlapping.copied().collect();
    match rules.first() {
        _ if admitted.len() > MAX_BLOCKS => {}
        Some((_, first)) if !first.contains(&block) => {
            for half in block.subnets(block.prefix_len() + 1).into_iter().flatten() {
                collect(half, &rules, admits_others, admitted);
            }
        }
        first if first.map_or(admits_others, |(is_allowed, _)| *is_allowed) => {
            admitted.push(block.to_string());
        }
        _ => {}
    }
}
