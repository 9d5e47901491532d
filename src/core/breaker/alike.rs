//! Traits that calls have in common with failed ones.
//!
//! One broken operation, or one client that does everything wrong, can fill a quiet route with failures. That says nothing about other
//! calls, so an open breaker holds back only those that have all the traits which the failed calls share. In particular, failing reads
//! send no write to a fallback. A call that passes and fails as well makes these traits fewer.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher as _};

use crate::moment::Moment;

/// Traits of a call as hashes: the requested page and the caller. The default makes all calls alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traits {
    /// Hashes of the path up to the first segment, the second, and so on, then of the whole path, because articles with
    /// names of their own are recognised by their section; then the caller, and whether the method only reads.
    marks: [u64; MARKS],
    details: Details,
    is_error_response: bool,
}

/// Whatever may name the tenant of a call, as a Bloom filter: its headers, the segments of its path and its parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Details([u128; 8]);

impl Details {
    /// Collects the hashes of these details.
    pub fn of(hashes: impl Iterator<Item = u64>) -> Self {
        let mut bits = [0; 8];
        for bit in hashes.flat_map(|hash| [hash % 1024, (hash >> 32) % 1024]) {
            bits[bit as usize / 128] |= 1 << (bit % 128);
        }
        Self(bits)
    }

    fn shared_with(self, other: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] & other.0[at]))
    }
}

/// Computes the traits, which is done only where they matter: after failures, and while a breaker refuses calls.
pub type LazyTraits<'a> = &'a dyn Fn() -> Traits;

const LEVELS: usize = 4;
const CALLER: usize = LEVELS;
const READS: usize = LEVELS + 1;
const MARKS: usize = LEVELS + 2;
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
        marks[READS] = matches!(method, "GET" | "HEAD" | "OPTIONS").into();
        Self {
            marks,
            ..Self::default()
        }
    }

    /// Adds the details, which matter where a write could go to a fallback.
    #[must_use]
    pub const fn with_details(self, details: Details) -> Self {
        Self { details, ..self }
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

/// Traits that all calls share which failed since the last good response.
#[derive(Debug, Default)]
pub(super) struct Alike {
    /// Time of the first of these failures, which identifies the row: another row begins anew.
    row: Option<Moment>,
    shared: [Option<u64>; MARKS],
    details: Details,
    /// True if the latest was an error response.
    has_responded: bool,
}

impl Alike {
    /// Adds a failed call of the row that began at `row`.
    pub(super) fn failed_in(&mut self, row: Moment, traits: Traits) {
        if self.row.replace(row) != Some(row) {
            (self.shared, self.details) = (traits.marks.map(Some), traits.details);
        }
        self.failed(traits);
    }

    /// Adds a failed call.
    pub(super) fn failed(&mut self, traits: Traits) {
        self.has_responded = traits.is_error_response;
        self.details = self.details.shared_with(traits.details);
        for (shared, mark) in self.shared.iter_mut().zip(traits.marks) {
            shared.take_if(|shared| *shared != mark);
        }
    }

    /// True if the service responds, and only one caller or one kind of write gets errors. A batch job with bad records would run
    /// through its good ones before the first probe, and a fallback would store writes that the service's reads do not find.
    pub(super) fn may_be_bad_requests(&self) -> bool {
        let is_one_write = self.shared[READS] == Some(0) && self.shared[LEVELS - 1].is_some();
        self.has_responded && (self.shared[CALLER].is_some() || is_one_write)
    }

    /// True if this call lacks a trait that all the failed calls had. Details count only for writes, which a fallback could lose.
    pub(super) fn is_unconcerned(&self, traits: Traits) -> bool {
        let mut pairs = self.shared.iter().zip(traits.marks);
        pairs.any(|(shared, mark)| shared.is_some_and(|shared| shared != mark))
            || traits.marks[READS] == 0 && self.details.shared_with(traits.details) != self.details
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    fn page(method: &str, path: &str) -> u64 {
        Traits::of(method, path, 1).marks[LEVELS - 1]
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

    fn after(failed: &[(&str, &str, u8)]) -> Alike {
        let mut alike = Alike::default();
        for (method, path, caller) in failed {
            alike.failed_in(Moment::ZERO, Traits::of(method, path, caller));
        }
        alike
    }

    #[test]
    fn a_section_of_which_every_article_fails_is_told_from_others() {
        let alike = after(&[("GET", "/api/articles/one", 1), ("GET", "/api/articles/two", 2)]);
        let passes = |path| alike.is_unconcerned(Traits::of("GET", path, 3_u8));
        assert!(!passes("/api/articles/new"));
        assert!(passes("/api/carts/new") && passes("/api/carts") && passes("/"));
    }

    #[test]
    fn failing_reads_hold_back_no_write_until_one_has_failed_too() {
        let mut alike = after(&[("GET", "/a", 1), ("HEAD", "/b", 2)]);
        assert!(!alike.is_unconcerned(Traits::of("GET", "/c", 3_u8)));
        assert!(alike.is_unconcerned(Traits::of("PUT", "/a", 1_u8)));
        alike.failed(Traits::of("POST", "/orders", 1_u8));
        assert!(!alike.is_unconcerned(Traits::of("PUT", "/a", 1_u8)));
    }

    #[test]
    fn a_tenant_holds_back_no_write_of_another_until_one_has_failed_too() {
        let call = |method, details: [u64; 2]| {
            Traits::of(method, "/orders", 1).with_details(Details::of(details.into_iter()))
        };
        let mut alike = Alike::default();
        alike.failed_in(Moment::ZERO, call("POST", [17, 1]));
        alike.failed_in(Moment::ZERO, call("GET", [17, 2]));
        assert!(alike.is_unconcerned(call("POST", [42, 1])));
        assert!(!alike.is_unconcerned(call("POST", [17, 3])));
        assert!(!alike.is_unconcerned(call("GET", [42, 1])));
        alike.failed(call("POST", [42, 1]));
        assert!(!alike.is_unconcerned(call("POST", [43, 4])));
    }

    #[test]
    fn errors_for_one_write_operation_may_be_its_own_fault() {
        for (method, other_path, is_excused) in
            [("POST", "/a", true), ("POST", "/b", false), ("GET", "/a", false)]
        {
            let mut alike = after(&[(method, "/a", 1)]);
            alike.failed(Traits::of(method, other_path, 2_u8).with_error_response(true));
            assert_eq!(alike.may_be_bad_requests(), is_excused, "{method} {other_path}");
        }
    }

    #[test]
    fn a_new_row_of_failures_forgets_the_last_one() {
        let mut alike = after(&[("GET", "/a", 1), ("GET", "/b", 2)]);
        alike.failed_in(Moment::from_nanos(2), Traits::of("GET", "/c", 1_u8));
        assert!(alike.is_unconcerned(Traits::of("GET", "/a", 1_u8)));
        assert!(alike.is_unconcerned(Traits::of("GET", "/c", 2_u8)));
        assert!(!alike.is_unconcerned(Traits::of("GET", "/c", 1_u8)));
    }
}
