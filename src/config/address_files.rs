//! Files of addresses: `${file:PATH}` in a list of address blocks refers to the addresses in that file.
//!
//! A document holds only the path, however long the file is. The recording has the addresses.

use std::path::Path;
use std::sync::Arc;

use super::access_files::AccessContent;
use super::address_list::{AddressList, FlawKind};
use super::diagnostic::Diagnostic;
use super::interpolate;
use super::table::{Cx, Many};
use super::units::AddressItem;
use super::yaml::{Node, NodeKind};

/// Greatest number of errors and of warnings that are reported for one file.
const MAX_REPORTED: usize = 10;

/// Reads an item of a list; none unless it names a file.
pub(crate) fn expand(node: &Node, cx: &mut Cx<'_>) -> Option<Vec<AddressItem>> {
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
    if !access.addresses.has(&path) && !path.is_file() {
        return None;
    }
    let read = |path: &Path| {
        Arc::new(AddressList::first(
            name,
            &AccessContent::read_addresses(path).text(),
        ))
    };
    let list = access.addresses.get(&path, read);
    report(&list, node, cx);
    cx.out.sources.noted.paths.push(node.span);
    access.address_file_names().insert(node.span, name.to_owned());
    Some(cx.public(node, vec![AddressItem::File(path)]))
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
pub(crate) fn has_file(list: &Many<AddressItem>) -> bool {
    list.iter().any(|item| matches!(item.value, AddressItem::File(_)))
}
