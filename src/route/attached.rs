//! Values of the crates above that travel with a table. A listener has no field to spare, so its table carries its options.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use crate::RouteTable;

type Shared = Arc<dyn Any + Send + Sync>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Attached {
    options: OnceLock<Shared>,
    /// What the released [`RouteTable::other`] finds: parts of the options, and what a program has set.
    others: Vec<Shared>,
}

impl RouteTable {
    /// Gives the table its options, and those of their parts that [`RouteTable::other`] is to find.
    #[must_use]
    pub fn with_options(mut self, options: Shared, parts: impl IntoIterator<Item = Shared>) -> Self {
        self.attached = Attached {
            options: options.into(),
            others: parts.into_iter().collect(),
        };
        self
    }

    /// The options, if they are of this type. A table that has none, or has been changed by [`RouteTable::with_other`], gets
    /// them from `make`.
    #[inline]
    pub fn options<T: Any + Send + Sync>(&self, make: impl FnOnce() -> T) -> Option<&T> {
        self.attached
            .options
            .get_or_init(|| Arc::new(make()))
            .downcast_ref()
    }

    /// Sets or removes the rules of this type, for a listener that routes by more than its requests.
    #[must_use]
    pub fn with_other(mut self, rules: Option<impl Any + Send + Sync>) -> Self {
        self.attached.set_other(rules);
        self
    }

    /// Those rules, if they are of this type.
    #[must_use]
    pub fn other<T: 'static>(&self) -> Option<&T> {
        self.attached.others.iter().find_map(|rules| rules.downcast_ref())
    }

    /// The same, to keep.
    #[must_use]
    pub fn shared_other<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        (self.attached.others.iter()).find_map(|rules| Arc::clone(rules).downcast().ok())
    }
}

impl Attached {
    fn set_other<T: Any + Send + Sync>(&mut self, rules: Option<T>) {
        // The next options are made from the others, among which the former ones come first.
        self.others.splice(..0, self.options.take());
        self.others.retain(|known| !known.is::<T>());
        self.others.extend(rules.map(|rules| Arc::new(rules) as _));
    }
}
