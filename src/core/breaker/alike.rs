//! Traits that calls have in common with failed ones.
//!
//! One broken page, or one client that does everything wrong, can fill a route with failures while no other calls come. A
//! call for another page, or from another client, is then the best way to find out whether the rest works. So an open
//! breaker remembers the traits of the calls that failed since the last good response, and lets a few calls pass that are
//! unlike all of them. While a single page, section or caller explains the failures, all other calls pass.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher as _};

use crate::moment::Moment;

/// Traits of a call as hashes: the requested page and the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traits {
    /// Hashes of the path up to the first segment, the second, and so on, then of the whole path, because articles with
    /// names of their own are recognised by their section; and last the caller.
    marks: [u64; MARKS],
    is_error_response: bool,
}

/// Computes the traits, which is done only where they matter: after failures, and while a breaker refuses calls.
pub type LazyTraits<'a> = &'a dyn Fn() -> Traits;

const LEVELS: usize = 4;
const CALLER: usize = LEVELS;
pub(super) const MARKS: usize = LEVELS + 1;
/// Length above which a segment of a path is taken for an id.
const LONGEST_NAME: usize = 24;
/// Number of digits above which a segment is taken for an id: `v2`, `top10` and `oauth2` are names, `sku-4711` and
/// `9f3a21bc` are not.
const MOST_DIGITS: usize = 2;

impl Traits {
    /// Traits of a request from `caller`, usually an address. Paths that differ only in ids are the same page.
    #[must_use]
    pub fn of(method: &str, path: &str, caller: impl Hash) -> Self {
        let mut hash = DefaultHasher::new();
        method.hash(&mut hash);
        let has_ids = !is_grpc(method, path);
        let mut marks = [0; MARKS];
        for (depth, segment) in path.split('/').skip(1).enumerate() {
            if has_ids && is_id(segment) { "0" } else { segment }.hash(&mut hash);
            marks[depth.min(LEVELS - 1)..LEVELS].fill(hash.finish());
        }
        let mut asking = DefaultHasher::new();
        caller.hash(&mut asking);
        marks[CALLER] = asking.finish();
        Self {
            marks,
            is_error_response: false,
        }
    }

    /// Marks a call that the service has processed and answered with an error, of which the request may be the cause.
    #[must_use]
    pub const fn with_error_response(self, is_error_response: bool) -> Self {
        Self {
            is_error_response,
            ..self
        }
    }

    /// Hash of the page alone.
    pub(crate) const fn page(&self) -> u64 {
        self.marks[LEVELS - 1]
    }

    /// Traits that make all calls alike, where they have neither a page nor a caller.
    #[must_use]
    pub fn none() -> Self {
        Self::default()
    }
}

/// The operation of a request in words, such as `GET /items/{id}`. A very long one is cut off.
pub(crate) fn operation_name(method: &str, path: &str) -> String {
    let has_ids = !is_grpc(method, path);
    let segments = path.split('/').map(|segment| {
        if has_ids && is_id(segment) {
            "{id}"
        } else {
            segment
        }
    });
    let name = format!("{method} {}", segments.collect::<Vec<_>>().join("/"));
    name.chars().take(LONGEST_OPERATION_NAME).collect()
}

const LONGEST_OPERATION_NAME: usize = 120;

/// True if this segment of a path looks like the ID of a resource.
pub fn is_id(segment: &str) -> bool {
    let digits = segment.bytes().filter(u8::is_ascii_digit).count();
    segment.len() > LONGEST_NAME || digits > MOST_DIGITS || (digits > 0 && digits == segment.len())
}

/// True for `/package.Service/Method`, which has names of any length and no ids.
fn is_grpc(method: &str, path: &str) -> bool {
    let is_name = |text: &str| {
        text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let named = path.strip_prefix('/').and_then(|path| path.split_once('/'));
    method == "POST"
        && named.is_some_and(|(service, call)| {
            service.contains('.') && service.split('.').all(is_name) && is_name(call)
        })
}

/// Number of different pages, and of callers, that are remembered. If more have failed, the failures are not about a few
/// of them, and no call counts as unlike them.
const MOST: usize = 64;

/// Traits of the calls that failed since the last good response.
#[derive(Debug, Default)]
pub(super) struct Alike {
    /// Time of the first of these failures, which identifies the row: another row begins anew.
    row: Moment,
    /// Allocated with the first failure.
    known: Option<Box<[Vec<u64>; MARKS]>>,
    /// True if the latest was an error response.
    has_responded: bool,
}

impl Alike {
    /// Adds a failed call of the row that began at `row`.
    pub(super) fn failed_in(&mut self, row: Moment, traits: Traits) {
        if self.row != row {
            *self = Self {
                row,
                ..Self::default()
            };
        }
        self.failed(traits);
    }

    /// Adds a failed call.
    pub(super) fn failed(&mut self, traits: Traits) {
        self.has_responded = traits.is_error_response;
        for (known, new) in self.known.get_or_insert_default().iter_mut().zip(traits.marks) {
            if is_unlike(known, new) {
                known.push(new);
            }
        }
    }

    /// True if the service responds, and only one caller gets errors: a batch job with bad records, perhaps. Refusals are
    /// quick, so it would run through its good records before the first probe.
    pub(super) fn is_one_callers_fault(&self) -> bool {
        self.has_responded && self.known.as_ref().is_some_and(|known| known[CALLER].len() == 1)
    }

    /// True if the failed calls had all the same section, page or caller, and this call has another.
    pub(super) fn is_unconcerned(&self, traits: Traits) -> bool {
        self.known.as_ref().is_some_and(|known| {
            let differs = |mark: usize| matches!(*known[mark], [only] if only != traits.marks[mark]);
            (0..MARKS).any(differs)
        })
    }

    /// Traits that no failed call had: the first part of the path that is new, and the caller. Each has its own times at
    /// which a call may pass, because new articles and new callers come all the time and must not use up those of
    /// sections.
    pub(super) fn unlike(&self, traits: Traits) -> [bool; MARKS] {
        let is_new = |mark: &usize| {
            self.known
                .as_ref()
                .is_none_or(|known| is_unlike(&known[*mark], traits.marks[*mark]))
        };
        let page = (0..LEVELS).find(is_new);
        std::array::from_fn(|mark| page == Some(mark) || mark == CALLER && is_new(&mark))
    }
}

fn is_unlike(known: &[u64], new: u64) -> bool {
    known.len() < MOST && !known.contains(&new)
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    fn page(method: &str, path: &str) -> u64 {
        Traits::of(method, path, 1).marks[LEVELS - 1]
    }

    /// Two flags: the page differs, the caller differs.
    fn unlike(alike: &Alike, traits: Traits) -> [bool; 2] {
        let unlike = alike.unlike(traits);
        [unlike[..LEVELS].contains(&true), unlike[CALLER]]
    }

    #[test]
    fn paths_that_differ_in_ids_are_one_page() {
        for (one, other) in [
            ("/orders/17/items", "/orders/2048/items"),
            ("/p/sku-4711", "/p/sku-0815"),
            (
                "/u/0191d5a0-7c1e-7b3c-9d55-2f6f0e8a41c3",
                "/u/5b0f6c1e-98ab-4f3e-8a11-97b1e0c8d1aa",
            ),
        ] {
            assert_eq!(page("GET", one), page("GET", other), "{one}");
        }
        for (one, other) in [
            ("/orders/17", "/orders/17/items"),
            ("/orders/17", "/carts/17"),
            ("/p1", "/p2"),
            ("/a/b", "/ab"),
            ("/", "/0"),
        ] {
            assert_ne!(page("GET", one), page("GET", other), "{one}");
        }
        assert_ne!(page("GET", "/orders"), page("POST", "/orders"));
    }

    #[test]
    fn methods_of_grpc_are_pages_however_long_their_names() {
        let of = |call| {
            page(
                "POST",
                &format!("/com.example.warehouse.v1.InventoryService/{call}"),
            )
        };
        assert_ne!(of("GetItem"), of("ListItems"));
        assert_ne!(
            of("ListItemsOfAllWarehousesInRegion"),
            of("ListItemsOfAllWarehousesInCountry")
        );
        let other = "/com.example.warehouse.v1.TransportService/GetItem";
        assert_ne!(of("GetItem"), page("POST", other));
    }

    #[test]
    fn a_section_of_which_every_article_fails_is_told_from_others() {
        let of = |path: &str| Traits::of("GET", path, 1);
        let mut alike = Alike::default();
        for article in 0..200 {
            let name: String = [article / 26, article % 26]
                .map(|letter| char::from(b'a' + letter))
                .iter()
                .collect();
            alike.failed(of(&format!("/api/v1/articles/{name}")));
        }
        assert_eq!(unlike(&alike, of("/api/v1/articles/new")), [false, false]);
        for path in ["/api/v1/carts/new", "/api/v1/carts", "/api/v2/articles/new", "/"] {
            assert_eq!(unlike(&alike, of(path)), [true, false], "{path}");
        }
    }

    #[test]
    fn who_asks_for_another_page_or_is_another_client_is_a_stranger() {
        let at = |nanos| Moment::from_nanos(nanos);
        let of = |path, caller: u8| Traits::of("GET", path, caller);
        let mut alike = Alike::default();
        alike.failed_in(at(1), of("/a", 1));
        alike.failed_in(at(1), of("/b", 2));
        assert_eq!(unlike(&alike, of("/a", 2)), [false, false], "both have failed");
        assert_eq!(unlike(&alike, of("/c", 1)), [true, false]);
        assert_eq!(unlike(&alike, of("/a", 3)), [false, true]);
        alike.failed_in(at(2), of("/c", 1));
        assert_eq!(
            unlike(&alike, of("/a", 1)),
            [true, false],
            "a good answer came in between"
        );
        for caller in 0..=u8::MAX {
            alike.failed(of("/c", caller));
        }
        let stranger = "somebody else";
        assert_eq!(
            unlike(&alike, Traits::of("GET", "/c", stranger)),
            [false, false],
            "it fails for everybody"
        );
        assert_eq!(
            unlike(&alike, Traits::of("GET", "/d", stranger)),
            [true, false],
            "but only there"
        );
    }
}
