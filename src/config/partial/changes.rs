//! The reading of what has changed since a baseline.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use super::Baseline;
use super::layout::{Item, Layout, ParsedItem, Section, entries};
use super::links::{self, Links};
use crate::diagnostic::{Diagnostics, FileId};
use crate::shown_defaults::MarkedLines;
use crate::table::{Cx, Lower as _};
use crate::yaml::{self, Key, Node, NodeKind};
use crate::{Config, ConfigReader, Document, effective};

/// Number of routes above which reading all is quicker than comparing each with all.
const MAX_COMPARED: usize = 1_000;

/// An item of the new configuration.
struct Candidate {
    item: Item,
    /// Its place in the baseline; none if it is new or has changed.
    before: Option<usize>,
    /// None in a file that was skipped.
    parsed: Option<ParsedItem>,
    is_read: bool,
}

impl Baseline {
    /// Reads the files again, and leaves out the routes and clusters that stay as they are. None if that is not possible, or if
    /// there is an error, which only a complete reading reports well.
    #[must_use]
    pub fn read_changes(&self) -> Option<Document> {
        let before = self.recording.layout.as_ref()?;
        let mut recording = self.recording.next()?;
        let mut out = Diagnostics::default();
        let (root, files) = recording.parse(&before.files, &mut out)?;
        let mut layout = Layout::without_items(&root, files);
        // Items are compared without their comments, so a mark would not be seen.
        if layout.rest != before.rest || out.has_errors() || MarkedLines::of(&out.sources).is_some() {
            return None;
        }
        let (mut all, gone) = compare(before, &layout, ParsedItem::all(&root)?)?;
        let needed = link_changed(&mut all, &root, &recording.reader, &mut out)?;
        self.select(&mut all, &gone, needed);
        parse_selected(&mut all, &mut out)?;
        let root = with_items(&root, &all);
        layout.items = (all.into_iter())
            .map(|found| Item {
                kept: (!found.is_read).then_some(found.item.index),
                ..found.item
            })
            .collect();
        layout.number();
        recording.layout = Some(layout);
        let document = recording.lower(root, out).ok()?;
        // Whether an empty restriction leaves a gap depends on all routes below it.
        let is_complete = !document.diagnostics.iter().any(|found| found.code == "W0631");
        (is_complete && document.recording.layout.as_ref()?.rest_values == before.rest_values)
            .then_some(document)
    }

    /// Marks the unchanged items that must be read too. `groups` are those that other sections need.
    fn select(&self, all: &mut [Candidate], gone: &[&Item], mut groups: Vec<u64>) {
        let count = all.partition_point(|found| found.item.section == Section::Routes);
        let clusters = all.len() - count;
        let mut policies = HashSet::new();
        for found in &mut *all {
            found.is_read |= found.before.is_some_and(|at| self.is_pinned[at]);
        }
        let is_changed = |found: &Candidate| found.before.is_none();
        if all[..count].iter().any(is_changed) || gone.iter().any(|item| item.section == Section::Routes) {
            select_rivals(&mut all[..count]);
        }
        for found in &mut *all {
            // Without a route that names it, a policy would seem unused.
            found.is_read |= found.item.links.policy.is_some_and(|name| policies.insert(name));
            // The last clusters take the places of removed ones.
            found.is_read |= found.item.section == Section::Clusters && found.item.index as usize >= clusters;
        }
        let read = all.iter().filter(|found| found.is_read).map(|found| &found.item);
        groups.extend(
            read.chain(gone.iter().copied())
                .flat_map(|item| &item.links.groups),
        );
        select_groups(all, groups);
    }
}

/// All items in the order of the files, and those of the baseline that are gone. None if routes have changed places.
fn compare<'a>(
    before: &'a Layout,
    layout: &Layout,
    parsed: Vec<ParsedItem>,
) -> Option<(Vec<Candidate>, Vec<&'a Item>)> {
    let files = (0..).map(FileId).zip(&layout.files);
    let skipped: BTreeMap<FileId, FileId> =
        files.filter_map(|(id, file)| Some((file.skipped?, id))).collect();
    let mut all = Vec::with_capacity(before.items.len());
    let mut others = BTreeMap::new();
    for (at, item) in before.items.iter().enumerate() {
        match skipped.get(&item.span.file()?) {
            None => drop(others.insert(item.hash, (at, item))),
            Some(file) => all.push(Candidate {
                item: Item {
                    span: item.span.in_file(*file),
                    ..item.clone()
                },
                before: Some(at),
                parsed: None,
                is_read: false,
            }),
        }
    }
    for parsed in parsed {
        let mut item = Item::of(&parsed);
        let known = others.remove(&item.hash);
        if let Some((_, known)) = known {
            (item.index, item.links) = (known.index, Arc::clone(&known.links));
        }
        all.push(Candidate {
            item,
            before: known.map(|(at, _)| at),
            parsed: Some(parsed),
            is_read: known.is_none(),
        });
    }
    // Files are numbered in the order in which their items are joined.
    all.sort_by_key(|found| (found.item.section, found.item.span.file()));
    let routes = all.iter().filter(|found| found.item.section == Section::Routes);
    let is_in_order = routes.filter_map(|found| found.before).is_sorted();
    is_in_order.then(|| (all, others.into_values().map(|(_, item)| item).collect()))
}

/// Lowers the changed items for their links. Returns the groups that other sections need.
fn link_changed(
    all: &mut [Candidate],
    root: &Node,
    reader: &ConfigReader,
    out: &mut Diagnostics,
) -> Option<Vec<u64>> {
    // Problems are found again when these items are lowered with the others.
    let mut ignored = Diagnostics::new(std::mem::take(&mut out.sources));
    let config = Config::lower(&with_items(root, all), &mut Cx::new(&mut ignored, reader))?;
    let effective = effective::resolve(&config, &mut ignored);
    let mut links = links::of_items(&config, &effective).filter(|_| !ignored.has_errors())?;
    out.sources = ignored.sources;
    for found in all.iter_mut().filter(|found| found.is_read) {
        found.item.links = Arc::new(links.next()?);
    }
    Some(links::of_rest(&config).collect())
}

/// Marks the routes that could have the name of a marked one or take its requests, or lose their own to a changed one.
fn select_rivals(routes: &mut [Candidate]) {
    let marked = (routes.iter().enumerate()).filter(|(_, found)| found.is_read);
    let marked: Vec<(usize, bool, Arc<Links>)> = marked
        .map(|(at, found)| (at, found.before.is_none(), Arc::clone(&found.item.links)))
        .collect();
    for (at, found) in routes.iter_mut().enumerate() {
        let links = &found.item.links;
        let is_rival = |(place, is_changed, other): &(usize, bool, Arc<Links>)| {
            links.name == other.name
                || match at < *place {
                    true => links.may_cover(other),
                    false => *is_changed && other.may_cover(links),
                }
        };
        found.is_read |= marked.len() > MAX_COMPARED || marked.iter().any(is_rival);
    }
}

/// Marks all items of these groups, and of the groups that those are in.
fn select_groups(all: &mut [Candidate], mut groups: Vec<u64>) {
    let mut members: Vec<(u64, usize)> = (all.iter().enumerate())
        .filter(|(_, found)| !found.is_read)
        .flat_map(|(at, found)| found.item.links.groups.iter().map(move |group| (*group, at)))
        .collect();
    members.sort_unstable();
    let mut done = HashSet::new();
    while let Some(group) = groups.pop() {
        if !done.insert(group) {
            continue;
        }
        let first = members.partition_point(|(known, _)| *known < group);
        for (_, at) in members[first..].iter().take_while(|(known, _)| *known == group) {
            if !std::mem::replace(&mut all[*at].is_read, true) {
                groups.extend(&all[*at].item.links.groups);
            }
        }
    }
}

/// Parses the skipped files that have a marked item.
fn parse_selected(all: &mut [Candidate], out: &mut Diagnostics) -> Option<()> {
    let mut files = HashSet::new();
    let mut known = HashMap::new();
    for found in all
        .iter_mut()
        .filter(|found| found.is_read && found.parsed.is_none())
    {
        let file = found.item.span.file()?;
        if files.insert(file) {
            let items = ParsedItem::all(&yaml::parse(file, out)?)?.into_iter();
            let items = items.map(|parsed| (Item::of(&parsed), parsed));
            known.extend(items.map(|(item, parsed)| (item.hash, (item.extent, parsed))));
        }
        let (extent, parsed) = known.remove(&found.item.hash)?;
        (found.item.extent, found.parsed) = (extent, Some(parsed));
    }
    Some(())
}

/// The tree with the marked items in place of its own.
fn with_items(root: &Node, all: &[Candidate]) -> Node {
    let read = || (all.iter().filter(|found| found.is_read)).filter_map(|found| found.parsed.as_ref());
    let routes = read()
        .filter(|parsed| parsed.key.is_none())
        .map(|parsed| parsed.node.clone());
    let clusters = read().filter_map(|parsed| Some((parsed.key.clone()?, parsed.node.clone())));
    let mut entries = entries(root).to_vec();
    for (section, kind) in [
        (Section::Routes, NodeKind::List(routes.collect())),
        (Section::Clusters, NodeKind::Map(clusters.collect())),
    ] {
        if let Some((_, node)) = entries
            .iter_mut()
            .find(|(key, _)| Section::of(key) == Some(section))
        {
            node.kind = kind;
        } else if all.iter().any(|found| found.item.section == section) {
            let (name, span) = (section.key().into(), root.span.part(0, 0));
            entries.push((Key { name, span }, Node { span, kind }));
        }
    }
    Node {
        span: root.span,
        kind: NodeKind::Map(entries.into()),
    }
}
