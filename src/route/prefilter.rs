//! Prefilter for conditions that no hash can look up: regular expressions, headers, query, gRPC and peers.
//!
//! Nearly all of them need some literal text in the request. One Aho-Corasick automaton finds the literals of all routes in a single
//! pass, as in RE2's `FilteredRE2`, and only routes that have all of theirs are checked. Unlike a lazy DFA of all expressions, it has
//! no cache that varied paths could overflow. Such a DFA serves only paths that literals do not tell apart.
//!
//! Invariant: no route that matches is excluded.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

use aho_corasick::{AhoCorasick, AhoCorasickKind};
use bellwether_headers::spelling::letters;
use http::HeaderName;
use regex_automata::{Anchored, Input, PatternSet, meta};
use smallvec::SmallVec;

use super::key::decoded;
use super::literals::{Clause, fold};
use super::path::Quick;
use super::pattern::all_at_once;
use super::rows::{RouteSet, Union};
use super::whole::WholeHeader;
use super::{MatchSettings, PathMatch, Pattern, PatternError, RequestView, ValueMatch};

/// Number of routes or expressions up to which trying each is as quick.
const FEW: usize = 8;

/// Something that a request can contain.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Term {
    /// Folded text. These sort first, so a term's number is also that of its pattern in the automaton.
    Literal(String),
    /// Name of a header, in any spelling.
    Header(Box<[u8]>),
}

#[derive(Debug)]
pub(super) struct Prefilter {
    literals: AhoCorasick,
    /// Numbers of the terms for headers. Only the values of these headers are searched.
    headers: HashMap<Box<[u8]>, usize, Quick>,
    /// The same for those that are not read line by line.
    whole_headers: Vec<(WholeHeader, usize)>,
    reads_query: bool,
    groups: Vec<Group>,
    /// For each term, the groups that have it in their rarest clause.
    groups_by_term: Vec<Vec<usize>>,
}

/// Routes that need the same terms. The group that needs none, if there is one, is the first.
#[derive(Debug)]
struct Group {
    /// Numbers of terms; a request must contain one of each clause.
    clauses: Vec<Vec<usize>>,
    /// Routes that are not in `paths`.
    routes: RouteSet,
    /// One automaton for many expressions, and the routes of each.
    paths: Option<(meta::Regex, Vec<RouteSet>)>,
}

/// Sorted numbers without duplicates.
#[derive(Default)]
struct Numbers(SmallVec<[usize; 32]>);

impl Numbers {
    fn insert(&mut self, number: usize) {
        if let Err(place) = self.0.binary_search(&number) {
            self.0.insert(place, number);
        }
    }

    fn contains_any(&self, numbers: &[usize]) -> bool {
        numbers.iter().any(|number| self.0.binary_search(number).is_ok())
    }
}

impl Prefilter {
    /// None if too few routes would gain from it.
    pub(super) fn new(routes: &[MatchSettings]) -> Result<Option<Self>, PatternError> {
        let mut by_clauses: BTreeMap<Vec<Vec<Term>>, Vec<usize>> = BTreeMap::new();
        let mut filtered = 0;
        for (index, route) in routes.iter().enumerate() {
            let clauses = required_terms(route);
            filtered += usize::from(!clauses.is_empty() || matches!(route.path, PathMatch::Regex(_)));
            by_clauses.entry(clauses).or_default().push(index);
        }
        if filtered <= FEW {
            return Ok(None);
        }
        let mut uses: BTreeMap<&Term, usize> = BTreeMap::new();
        for term in by_clauses.keys().flatten().flatten() {
            *uses.entry(term).or_default() += 1;
        }
        let (terms, uses): (Vec<&Term>, Vec<usize>) = uses.into_iter().unzip();
        let number = |term: &Term| terms.partition_point(|other| *other < term);

        let mut groups = Vec::new();
        let mut groups_by_term = vec![Vec::new(); terms.len()];
        for (clauses, members) in &by_clauses {
            let mut clauses: Vec<Vec<usize>> = clauses
                .iter()
                .map(|clause| clause.iter().map(number).collect())
                .collect();
            clauses.sort_by_cached_key(|clause| clause.iter().map(|term| uses[*term]).max());
            for term in clauses.first().into_iter().flatten() {
                groups_by_term[*term].push(groups.len());
            }
            groups.push(Group::new(clauses, members, routes)?);
        }

        let mut literals = Vec::new();
        let mut headers = HashMap::default();
        let mut whole_headers = Vec::new();
        for (number, term) in terms.iter().enumerate() {
            match term {
                Term::Literal(text) => literals.push(text),
                Term::Header(name) => match HeaderName::from_bytes(name)
                    .ok()
                    .as_ref()
                    .and_then(WholeHeader::named)
                {
                    Some(whole) => whole_headers.push((whole, number)),
                    None => _ = headers.insert(name.clone(), number),
                },
            }
        }
        let literals = AhoCorasick::builder()
            .ascii_case_insensitive(true)
            // A DFA would take hundreds of bytes for each byte of a literal.
            .kind(Some(AhoCorasickKind::ContiguousNFA))
            .prefilter(false)
            .build(literals)
            .map_err(|error| PatternError::TooLarge(error.to_string()))?;
        Ok(Some(Self {
            literals,
            headers,
            whole_headers,
            reads_query: routes.iter().any(|route| !route.query.is_empty()),
            groups,
            groups_by_term,
        }))
    }

    /// Routes that the request may match.
    pub(super) fn lookup(&self, view: &RequestView<'_>) -> Union<'_> {
        let found = self.terms_in(view);
        let mut complete = Numbers::default();
        let named = found.0.iter().flat_map(|term| &self.groups_by_term[*term]);
        for &group in named.chain(&[0]) {
            if self.groups[group]
                .clauses
                .iter()
                .all(|clause| found.contains_any(clause))
            {
                complete.insert(group);
            }
        }
        let mut candidates = Union::default();
        for group in &complete.0 {
            self.groups[*group].add_candidates(view.path, &mut candidates);
        }
        candidates
    }

    fn terms_in(&self, view: &RequestView<'_>) -> Numbers {
        let mut found = Numbers::default();
        self.search(view.path.as_bytes(), &mut found);
        if let Some(peer) = &view.connection.peer {
            self.search(peer.as_bytes(), &mut found);
        }
        if let Some(query) = view.query.filter(|_| self.reads_query) {
            decoded(query.as_bytes(), |query| self.search(query, &mut found));
        }
        if !self.headers.is_empty() {
            for line in view.headers.lines() {
                let name: SmallVec<[u8; 64]> = letters(line.name).collect();
                if let Some(term) = self.headers.get(&*name) {
                    found.insert(*term);
                    self.search(line.value.as_bytes(), &mut found);
                }
            }
        }
        for (whole, term) in &self.whole_headers {
            whole.any(view, |value| {
                found.insert(*term);
                self.search(value, &mut found);
                false
            });
        }
        found
    }

    fn search(&self, text: &[u8], found: &mut Numbers) {
        // The automaton folds ASCII by itself.
        let folded = (!text.is_ascii()).then(|| fold(&String::from_utf8_lossy(text)));
        for literal in self
            .literals
            .find_overlapping_iter(folded.as_ref().map_or(text, String::as_bytes))
        {
            found.insert(literal.pattern().as_usize());
        }
    }
}

thread_local! {
    /// Result of a group's automaton, kept between requests to avoid an allocation for each.
    static MATCHED: RefCell<PatternSet> = RefCell::new(PatternSet::new(0));
}

impl Group {
    fn new(
        clauses: Vec<Vec<usize>>,
        members: &[usize],
        routes: &[MatchSettings],
    ) -> Result<Self, PatternError> {
        let mut by_pattern: BTreeMap<_, (&Pattern, Vec<usize>)> = BTreeMap::new();
        let mut others = Vec::new();
        for &index in members {
            match &routes[index].path {
                PathMatch::Regex(pattern) => by_pattern
                    .entry(pattern.as_str())
                    .or_insert((pattern, Vec::new()))
                    .1
                    .push(index),
                _ => others.push(index),
            }
        }
        if by_pattern.len() <= FEW {
            return Ok(Self {
                clauses,
                routes: RouteSet::of(members.iter().copied()),
                paths: None,
            });
        }
        let rows = by_pattern
            .into_values()
            .map(|(pattern, routes)| (pattern, RouteSet::of(routes)));
        let (patterns, rows): (Vec<_>, _) = rows.unzip();
        Ok(Self {
            clauses,
            routes: RouteSet::of(others),
            paths: Some((all_at_once(&patterns)?, rows)),
        })
    }

    fn add_candidates<'a>(&'a self, path: &str, candidates: &mut Union<'a>) {
        candidates.add(&self.routes);
        let Some((automaton, rows)) = &self.paths else {
            return;
        };
        MATCHED.with_borrow_mut(|matched| {
            if matched.capacity() < rows.len() {
                *matched = PatternSet::new(rows.len());
            }
            matched.clear();
            automaton.which_overlapping_matches(&Input::new(path).anchored(Anchored::Yes), matched);
            for pattern in matched.iter().take(matched.len()) {
                candidates.add(&rows[pattern.as_usize()]);
            }
        });
    }
}

/// Clauses of terms that hold for every request that matches a route.
fn required_terms(route: &MatchSettings) -> Vec<Vec<Term>> {
    let mut literals: Vec<Clause> = Vec::new();
    let mut clauses = Vec::new();
    if let PathMatch::Regex(pattern) = &route.path {
        literals.extend(pattern.required_literals());
    }
    if let Some(grpc) = &route.grpc {
        literals.push(vec![fold(&format!("/{}/", grpc.service))]);
        literals.push(grpc.methods.iter().map(|method| fold(method)).collect());
    }
    let is_required = |wanted: &ValueMatch| *wanted != ValueMatch::Present(false);
    for (name, wanted) in route.headers.iter().filter(|(_, wanted)| is_required(wanted)) {
        clauses.push(vec![Term::Header(letters(name.as_ref()).collect())]);
        literals.extend(required_in_value(wanted));
    }
    for (name, wanted) in route.query.iter().filter(|(_, wanted)| is_required(wanted)) {
        // A guard takes other spellings of the signs in a name.
        let name = name.split('\0').next().unwrap_or_default();
        let words = name.split(|character: char| !character.is_alphanumeric());
        literals.extend(words.map(|word| vec![fold(word)]));
        literals.extend(required_in_value(wanted));
    }
    if let Some(connection) = &route.connection {
        let peers = || connection.peers.iter().map(|peer| peer.0.split('*'));
        literals.push(peers().filter_map(|mut parts| parts.next()).map(fold).collect());
        literals.push(
            peers()
                .filter_map(|mut parts| parts.next_back())
                .map(fold)
                .collect(),
        );
    }
    literals.retain(|clause| !clause.is_empty() && !clause.iter().any(String::is_empty));
    clauses.extend(
        literals
            .into_iter()
            .map(|clause| clause.into_iter().map(Term::Literal).collect()),
    );
    clauses.sort_unstable();
    clauses.dedup();
    clauses
}

fn required_in_value(wanted: &ValueMatch) -> Vec<Clause> {
    match wanted {
        ValueMatch::Exact(text)
        | ValueMatch::Prefix(text)
        | ValueMatch::Suffix(text)
        | ValueMatch::Contains(text) => vec![vec![fold(text)]],
        ValueMatch::Regex(pattern) => pattern.required_literals(),
        ValueMatch::Present(_) => Vec::new(),
    }
}
