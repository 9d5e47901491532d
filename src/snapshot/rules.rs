//! Rules of a mesh that hold although a route above them takes the request.

use super::Listener;
use bellwether_route::RequestView;

/// For each index of an inbound listener's table, the rules to which that route is no exception.
#[derive(Debug)]
pub struct RulesBelow(Vec<Vec<usize>>);

impl RulesBelow {
    /// None if the first matching route always decides.
    pub(crate) fn new(by_route: Vec<Vec<usize>>) -> Option<Self> {
        by_route
            .iter()
            .any(|rules| !rules.is_empty())
            .then_some(Self(by_route))
    }

    pub(super) fn of(&self, index: usize) -> &[usize] {
        self.0.get(index).map_or(&[], Vec::as_slice)
    }
}

impl Listener {
    /// Indices of the rules that also hold for what the route at this index takes.
    pub(super) fn rules_below(&self, index: usize) -> &[usize] {
        (self.rules_below.as_ref()).map_or(&[], |all| all.of(index))
    }

    /// The first of these rules that a request matches, unless it also matches an exception between the two.
    pub(super) fn rule_below(&self, view: &RequestView<'_>, taken: usize) -> Option<usize> {
        let rules = Some(self.rules_below(taken)).filter(|rules| !rules.is_empty())?;
        let rule = self
            .matching_below(view, taken)
            .find(|index| rules.contains(index))?;
        (!self.is_excepted(view, taken, rule)).then_some(rule)
    }

    /// True if a request matches an exception to `rule` below the route `taken`.
    pub(super) fn is_excepted(&self, view: &RequestView<'_>, taken: usize, rule: usize) -> bool {
        let mut between = self.matching_below(view, taken).take_while(|index| *index < rule);
        between.any(|index| !self.rules_below(index).contains(&rule))
    }

    fn matching_below(&self, view: &RequestView<'_>, index: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(index), |last| self.table.find_from(view, last + 1)).skip(1)
    }
}
