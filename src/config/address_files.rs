//! Files of addresses: `${file:PATH}` in a list of address blocks refers to the addresses in that file.
//!
//! A document holds one placeholder for each such item, however long the file is. The recording knows which file it stands for, and
//! the compiler puts a reference to that file in its place.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use ipnet::IpNet;

use super::access_files::{AccessContent, AddressFileMentions};
use super::address_list::{AddressList, FlawKind};
use super::diagnostic::{Diagnostic, SourceFiles};
use super::interpolate;
use super::table::{Cx, Many};
use super::units::Cidr;
use super::yaml::{Node, NodeKind};

/// Greatest number of errors and of warnings that are reported for one file.
const MAX_REPORTED: usize = 10;

/// The placeholder for an item of a list; none unless the item names a file.
pub(crate) fn expand(node: &Node, cx: &mut Cx<'_>) -> Option<Vec<Cidr>> {
    let NodeKind::Scalar(scalar) = &node.kind else {
        return None;
    };
    let name = scalar.text.strip_prefix("${file:")?.strip_suffix('}')?;
    if name.contains('}') || cx.reader.has_no_files {
        return None;
    }
    let path = interpolate::file_path(name, node.span, cx);
    let reader = cx.reader;
    let access = &reader.inputs.access;
    // A pipe can be read only once, and a missing file gets its error, as in any other value.
    if !access.addresses.has(&path) && (access.is_tolerant || !path.is_file()) {
        return None;
    }
    let read = |path: &Path| {
        Arc::new(AddressList::first(
            name,
            &AccessContent::read_addresses(path).text(),
        ))
    };
    let list = access.addresses.get(&path, read);
    if !access.is_tolerant {
        report(&list, node, cx);
    }
    cx.out.sources.noted.paths.push(node.span);
    let mut mentions = access.mentions();
    mentions.names.insert(node.span, name.to_owned());
    let placeholder = placeholder(&path, &mut mentions);
    Some(cx.public(node, vec![Cidr(placeholder)]))
}

/// A block that has no client and that nobody can configure, because IPv4-mapped addresses count as IPv4. It depends on the path, so
/// that a reload reports a route as changed when it names another file.
fn placeholder(path: &Path, mentions: &mut AddressFileMentions) -> IpNet {
    let mut hasher = DefaultHasher::new();
    loop {
        path.hash(&mut hasher);
        // The first two bits keep it apart from the mapped addresses that compiled lists use.
        let address = Ipv4Addr::from_bits((0b10 << 30) | (hasher.finish() as u32 >> 2));
        let block = IpAddr::from(address.to_ipv6_mapped()).into();
        if mentions
            .placeholders
            .entry(block)
            .or_insert_with(|| path.to_owned())
            == path
        {
            return block;
        }
    }
}

/// Reports the flaws of a file to `check`, a start or a reload. The lines are not quoted, because a file that was named by mistake may
/// contain secrets.
fn report(list: &AddressList, node: &Node, cx: &mut Cx<'_>) {
    let name = list.name();
    if let Err(error) = list.text() {
        let message = format!("the file `{name}` cannot be used");
        cx.out
            .push(Diagnostic::error("E0310", message).at(node.span, error.clone()));
    }
    let (errors, doubts): (Vec<_>, Vec<_>) =
        (list.flaws().iter().copied()).partition(|flaw| matches!(flaw.kind, FlawKind::Unusable(_)));
    for flaw in [errors, doubts]
        .iter()
        .flat_map(|flaws| flaws.iter().take(MAX_REPORTED))
    {
        let message = format!("line {} of `{name}` {}", flaw.line, flaw.kind.why());
        let (found, help) = match flaw.kind {
            FlawKind::Unusable(_) => (
                Diagnostic::error("E0308", message),
                "write one address, block or range on each line, such as 10.0.0.0/8, and start comments with `#`",
            ),
            FlawKind::KnownWide | FlawKind::NewWide => (
                Diagnostic::warning("E0308", message),
                "the whole block counts, unless it is added while the proxy runs; write its first address, or remove the length if \
                 you mean a single address",
            ),
            FlawKind::Huge | FlawKind::Cut => (
                Diagnostic::warning("E0308", message),
                "the line is skipped; complete it, or write the first address of the block if you mean one of this size",
            ),
        };
        cx.out.push(found.at(node.span, "").help(help));
    }
}

/// True if the list has addresses from a file, which can change at any time.
pub(crate) fn has_file(list: &Many<Cidr>, sources: &SourceFiles) -> bool {
    list.iter()
        .any(|block| sources.slice(block.span).contains("${file:"))
}
