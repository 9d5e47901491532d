//! Hashes and positions of the routes and clusters of a configuration.

use std::hash::{BuildHasher as _, Hash, Hasher, RandomState};
use std::sync::{Arc, LazyLock};

use super::links::{self, Links};
use crate::diagnostic::{FileId, Span};
use crate::yaml::{Key, Node, NodeKind, Usage};
use crate::{Config, Effective};

/// Number of routes and clusters below which a complete reading is quick enough.
const LEAST_ITEMS: usize = 100;

/// Random, so that nobody can write two texts with one hash.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

pub(crate) fn hash(value: impl Hash) -> u64 {
    HASHER.hash_one(value)
}

/// Part of a configuration whose items can be left unread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Section {
    /// `routes`.
    Routes,
    /// `clusters`.
    Clusters,
}

impl Section {
    pub(super) const fn key(self) -> &'static str {
        match self {
            Self::Routes => "routes",
            Self::Clusters => "clusters",
        }
    }

    pub(crate) fn of(key: &Key) -> Option<Self> {
        [Self::Routes, Self::Clusters]
            .into_iter()
            .find(|section| section.key() == &*key.name)
    }
}

/// What is known of a file without parsing it.
#[derive(Debug, Clone)]
pub(crate) struct FileSummary {
    /// Hash of its path and its bytes.
    pub(crate) hash: u64,
    pub(crate) usage: Usage,
    /// True if it has nothing but routes and clusters.
    pub(crate) has_only_items: bool,
    /// The same file in the baseline, if it was not parsed.
    pub(crate) skipped: Option<FileId>,
}

/// A route or a cluster as parsed.
#[derive(Debug, Clone)]
pub(super) struct ParsedItem {
    /// Name of a cluster.
    pub(super) key: Option<Key>,
    pub(super) node: Node,
}

impl ParsedItem {
    /// All of a tree, the routes first. None if a section is malformed or repeated.
    pub(super) fn all(root: &Node) -> Option<Vec<Self>> {
        let (mut routes, mut clusters) = (None, None);
        for (key, node) in entries(root) {
            let is_repeated = match (Section::of(key), &node.kind) {
                (None, _) => false,
                (Some(Section::Routes), NodeKind::List(list)) => routes.replace(list).is_some(),
                (Some(Section::Clusters), NodeKind::Map(map)) => clusters.replace(map).is_some(),
                (Some(_), _) => return None,
            };
            if is_repeated {
                return None;
            }
        }
        let routes = (routes.into_iter().flat_map(|list| list.iter())).map(|node| (None, node));
        let clusters = (clusters.into_iter().flat_map(|map| map.iter())).map(|(key, node)| (Some(key), node));
        let all = routes.chain(clusters).map(|(key, node)| Self {
            key: key.cloned(),
            node: node.clone(),
        });
        Some(all.collect())
    }
}

pub(super) fn entries(node: &Node) -> &[(Key, Node)] {
    match &node.kind {
        NodeKind::Map(entries) => entries,
        _ => &[],
    }
}

/// A route or a cluster of a layout.
#[derive(Debug, Clone)]
pub(super) struct Item {
    pub(super) section: Section,
    /// Hash of its tree, without positions.
    pub(super) hash: u64,
    pub(super) span: Span,
    /// Covers all its values, also those behind aliases.
    pub(super) extent: Span,
    /// True if it has a `${…}`.
    pub(super) is_filled_in: bool,
    /// Index in the snapshot.
    pub(super) index: u32,
    /// Index in the running snapshot, if the document lacks it.
    pub(super) kept: Option<u32>,
    pub(super) links: Arc<Links>,
}

impl Item {
    pub(super) fn of(parsed: &ParsedItem) -> Self {
        let digest = Digest::of(parsed.key.as_ref(), &parsed.node);
        Self {
            section: parsed.key.as_ref().map_or(Section::Routes, |_| Section::Clusters),
            hash: digest.hasher.finish(),
            span: parsed.node.span,
            extent: digest.extent,
            is_filled_in: digest.is_filled_in,
            index: 0,
            kept: None,
            links: Arc::default(),
        }
    }
}

/// Result of a walk over a tree.
struct Digest {
    hasher: std::hash::DefaultHasher,
    extent: Span,
    is_filled_in: bool,
}

impl Digest {
    fn of(key: Option<&Key>, node: &Node) -> Self {
        let mut digest = Self {
            hasher: HASHER.build_hasher(),
            extent: node.span,
            is_filled_in: false,
        };
        digest.add(key, node);
        digest
    }

    fn add(&mut self, key: Option<&Key>, node: &Node) {
        self.text(key.map_or("", |key| &key.name));
        self.extent = (self.extent.covering(node.span)).covering(key.map_or(node.span, |key| key.span));
        match &node.kind {
            NodeKind::Empty => self.hasher.write_u8(0),
            NodeKind::Scalar(scalar) => {
                self.hasher.write_u8(3 + scalar.style as u8);
                self.text(&scalar.text);
            }
            NodeKind::List(list) => {
                (1_u8, list.len()).hash(&mut self.hasher);
                list.iter().for_each(|node| self.add(None, node));
            }
            NodeKind::Map(map) => {
                (2_u8, map.len()).hash(&mut self.hasher);
                map.iter().for_each(|(key, node)| self.add(Some(key), node));
            }
        }
    }

    fn text(&mut self, text: &str) {
        text.hash(&mut self.hasher);
        self.is_filled_in |= text.contains("${");
    }
}

/// All routes and clusters of a configuration, also those that its document lacks.
#[derive(Debug)]
pub struct Layout {
    /// Routes and then clusters, each in the order of the files.
    pub(super) items: Vec<Item>,
    pub(super) files: Vec<FileSummary>,
    /// Hash of the tree of all other sections.
    pub(super) rest: u64,
    /// Hash of their values, which can come from other files.
    pub(super) rest_values: u64,
    /// Extents of what items inherit from. Policies come with the hash of their name.
    pub(super) defaults: Option<Span>,
    pub(super) policies: Vec<(u64, Span)>,
}

impl Layout {
    /// Layout of a complete tree, without links.
    pub(crate) fn of(root: &Node, files: Vec<FileSummary>) -> Option<Self> {
        let parsed = ParsedItem::all(root).filter(|all| all.len() >= LEAST_ITEMS)?;
        let mut layout = Self::without_items(root, files);
        layout.items = parsed.iter().map(Item::of).collect();
        layout.number();
        Some(layout)
    }

    pub(super) fn without_items(root: &Node, files: Vec<FileSummary>) -> Self {
        let (mut rest, mut defaults, mut policies) = (0, None, Vec::new());
        for (key, node) in entries(root) {
            if Section::of(key).is_some() || &*key.name == "include" {
                continue;
            }
            let digest = Digest::of(Some(key), node);
            rest = hash((rest, digest.hasher.finish()));
            match &*key.name {
                "defaults" => defaults = Some(digest.extent),
                "policies" => policies.extend(
                    (entries(node).iter())
                        .map(|(key, node)| (hash(&*key.name), Digest::of(Some(key), node).extent)),
                ),
                _ => {}
            }
        }
        Self {
            items: Vec::new(),
            files,
            rest,
            rest_values: 0,
            defaults,
            policies,
        }
    }

    /// Gives each item its index in the snapshot. Routes refer to clusters by index, so kept clusters stay where they are.
    pub(super) fn number(&mut self) {
        let routes = self.count(Section::Routes);
        let (routes, clusters) = self.items.split_at_mut(routes);
        (0..).zip(routes).for_each(|(index, route)| route.index = index);
        let mut taken: Vec<u32> = clusters.iter().filter_map(|cluster| cluster.kept).collect();
        taken.sort_unstable();
        let mut free = (0..).filter(|index| taken.binary_search(index).is_err());
        for cluster in clusters {
            cluster.index = cluster.kept.or_else(|| free.next()).unwrap_or(u32::MAX);
        }
    }

    /// Adds what only the lowered items tell. None if the configuration must always be read completely.
    pub(crate) fn linked(mut self, config: &Config, effective: &Effective) -> Option<Self> {
        let mut links = links::of_items(config, effective)?;
        for item in self.items.iter_mut().filter(|item| item.kept.is_none()) {
            item.links = Arc::new(links.next()?);
        }
        self.rest_values = links::hash_of_rest(config, effective);
        Some(self)
    }

    fn section(&self, section: Section) -> &[Item] {
        let routes = self.items.partition_point(|item| item.section == Section::Routes);
        let (routes, clusters) = self.items.split_at(routes);
        match section {
            Section::Routes => routes,
            Section::Clusters => clusters,
        }
    }

    /// Number of all items of a section.
    #[must_use]
    pub fn count(&self, section: Section) -> usize {
        self.section(section).len()
    }

    pub(crate) fn is_partial(&self) -> bool {
        self.items.iter().any(|item| item.kept.is_some())
    }

    /// Indices in the snapshot of the items that the document has, which ascend.
    pub fn indices(&self, section: Section) -> impl Iterator<Item = u32> {
        let items = self.section(section).iter();
        items.filter(|item| item.kept.is_none()).map(|item| item.index)
    }

    /// A value for each item, in the order of the snapshot. `read` has those of the document's items; `kept` makes the others
    /// from their index in the running snapshot and their position.
    pub fn arrange<T>(
        &self,
        section: Section,
        mut read: impl Iterator<Item = T>,
        mut kept: impl FnMut(u32, Span) -> Option<T>,
    ) -> Option<Vec<T>> {
        let mut all: Vec<Option<T>> = self.section(section).iter().map(|_| None).collect();
        for item in self.section(section) {
            *all.get_mut(item.index as usize)? = match item.kept {
                Some(index) => kept(index, item.span),
                None => read.next(),
            };
        }
        all.into_iter().collect()
    }
}
