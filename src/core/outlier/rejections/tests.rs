use super::*;
use crate::rng::Prng;
use crate::status::endpoints_disagree;

/// A request's path, and the status of its response.
type Exchange = (String, u16);

/// Endpoints that get 20 requests a second, in turn.
struct Cluster {
    endpoints: Vec<(ResponseSample, u32)>,
    now: Moment,
    rng: Prng,
    /// The `Authorization` header of the request with this number.
    key: fn(usize) -> Option<&'static [u8]>,
}

impl Cluster {
    fn new(weights: &[u32]) -> Self {
        Self {
            endpoints: weights
                .iter()
                .map(|weight| (ResponseSample::default(), *weight))
                .collect(),
            now: Moment::ZERO,
            rng: Prng::new(1),
            key: |_| None,
        }
    }

    /// A cluster of equal endpoints that have been serving for a while.
    fn serving(size: usize) -> Self {
        let mut cluster = Self::new(&vec![1; size]);
        assert!(cluster.run(20, |_, rng| (item(rng), 200)).is_none());
        cluster
    }

    /// Sends requests for so many seconds, or until there is evidence. Returns that with the seconds that it took.
    fn run(
        &mut self,
        seconds: u64,
        respond: impl Fn(usize, &mut Prng) -> Exchange,
    ) -> Option<(u64, RejectionEvidence)> {
        let start = self.now;
        for number in 0..20 * seconds as usize {
            self.now = self.now.plus(Duration::from_millis(50));
            let index = number % self.endpoints.len();
            let (path, status) = respond(index, &mut self.rng);
            let (pattern, own) = (
                RequestPattern::with_authorization("GET", &path, (self.key)(number)),
                &self.endpoints[index].0,
            );
            own.learn_name(pattern, "GET", &path);
            let rejection = (status != 200).then_some(Rejection::Status(status));
            if let Some(evidence) = own.record(
                pattern,
                rejection,
                self.beside(index),
                &OutlierSettings::default(),
                self.now,
            ) {
                return Some((self.now.since(start).as_secs(), evidence));
            }
        }
        None
    }

    fn beside(&self, index: usize) -> (u32, impl Iterator<Item = (&ResponseSample, u32)>) {
        let others = self.endpoints[..index].iter().chain(&self.endpoints[index + 1..]);
        (
            self.endpoints[index].1,
            others.map(|(sample, weight)| (sample, *weight)),
        )
    }

    /// The title and the evidence that `status` shows.
    fn report(&self) -> Option<String> {
        let samples = self.endpoints.iter().map(|(sample, _)| sample);
        let named: Vec<_> = ["a", "b", "c", "d", "e", "f", "g", "h"]
            .into_iter()
            .zip(samples)
            .collect();
        let finding = endpoints_disagree("app", &Disagreement::find(&named, self.now)?);
        Some(format!("{}. {}", finding.title, finding.why))
    }
}

fn item(rng: &mut Prng) -> String {
    format!("/items/{}", rng.below(1_000))
}

fn title(rng: &mut Prng) -> String {
    std::iter::once('/')
        .chain((0..8).map(|_| char::from(b'a' + rng.below(26) as u8)))
        .collect()
}

const fn status_if(is_rejected: bool, status: u16) -> u16 {
    if is_rejected { status } else { 200 }
}

#[test]
fn an_endpoint_that_serves_nothing_is_found_after_five_seconds() {
    for size in [2, 3, 8] {
        for path in [item, title] {
            let found = Cluster::serving(size).run(60, |index, rng| (path(rng), status_if(index == 0, 404)));
            assert_eq!(found.map(|(seconds, _)| seconds), Some(5), "{size}");
        }
    }
}

#[test]
fn an_endpoint_of_a_cache_is_found_too_when_it_serves_nothing() {
    let mut cluster = Cluster::new(&[1, 1]);
    cluster.run(20, |_, rng| (item(rng), status_if(rng.chance(0.35), 404)));
    let found = cluster.run(10, |index, rng| {
        (item(rng), status_if(index == 0 || rng.chance(0.35), 404))
    });
    assert!(found.is_some());
}

#[test]
fn an_endpoint_that_serves_anything_is_only_reported() {
    let mut cluster = Cluster::serving(2);
    let found = cluster.run(600, |index, rng| match rng.chance(0.7) {
        true => ("/v2/flags".to_owned(), status_if(index == 0, 404)),
        false => (item(rng), 200),
    });
    assert!(found.is_none());
    let report = cluster.report().expect("they disagree");
    assert!(
        report.starts_with("app: the endpoints disagree about GET /v2/flags. a responded with 404 to "),
        "{report}"
    );
    assert!(report.contains("whereas b served "), "{report}");

    cluster.run(16, |_, _| ("/v2/flags".to_owned(), 200));
    assert_eq!(cluster.report(), None, "the deployment is over");
}

#[test]
fn a_served_request_counts_although_it_is_not_sampled() {
    let mut cluster = Cluster::serving(2);
    for _ in 0..20 {
        assert!(
            cluster
                .run(4, |index, rng| (item(rng), status_if(index == 0, 404)))
                .is_none()
        );
        cluster.endpoints[0].0.note_served();
    }
}

#[test]
fn a_minority_that_serves_displaces_nobody() {
    let mut majority = Cluster::serving(4);
    assert!(
        majority
            .run(60, |index, rng| (item(rng), status_if(index > 0, 404)))
            .is_none()
    );
    let report = majority.report().expect("they disagree");
    assert!(
        report.contains("GET /items/{id}. b, c, d responded with 404"),
        "{report}"
    );

    let first_rejects = |index, rng: &mut Prng| (item(rng), status_if(index == 0, 404));
    assert!(Cluster::new(&[90, 10]).run(60, first_rejects).is_none());
    assert!(Cluster::new(&[10, 90]).run(60, first_rejects).is_some());
}

#[test]
fn a_refusal_of_access_stands_unless_a_majority_serves_and_it_has_met_several_keys() {
    for status in [401, 403] {
        let is_found_with = |key, size, refusing| {
            let mut cluster = Cluster {
                key,
                ..Cluster::new(&vec![1; size])
            };
            assert!(cluster.run(20, |_, rng| (item(rng), 200)).is_none());
            cluster
                .run(60, |index, rng| (item(rng), status_if(index < refusing, status)))
                .is_some()
        };
        assert!(!is_found_with(|_| None, 3, 1) && !is_found_with(|_| Some(b"one"), 3, 1));
        let is_found = |size, refusing| {
            is_found_with(
                |number| Some(if number % 5 == 0 { b"one" } else { b"two" }),
                size,
                refusing,
            )
        };
        assert_eq!(
            [is_found(2, 1), is_found(4, 2), is_found(3, 1)],
            [false, false, true]
        );
    }
}

#[test]
fn a_single_key_may_be_refused_because_it_is_revoked() {
    let is_found = |keys: u8| {
        let cluster = Cluster::serving(3);
        (0..200).any(|number| {
            let now = cluster.now.plus(Duration::from_millis(50) * number);
            let pattern = RequestPattern::with_authorization("GET", "/", Some(&[number as u8 % keys]));
            let record = |index: usize, rejection| {
                let own = &cluster.endpoints[index].0;
                own.record(
                    pattern,
                    rejection,
                    cluster.beside(index),
                    &OutlierSettings::default(),
                    now,
                )
            };
            let found = [
                record(1, None),
                record(2, None),
                record(0, Some(Rejection::Status(401))),
            ];
            found[2].is_some()
        })
    };
    assert_eq!([is_found(1), is_found(2)], [false, true]);
}

#[test]
fn an_old_version_is_not_ejected_when_a_new_one_serves_what_all_have_rejected() {
    let mut cluster = Cluster::new(&[1, 1]);
    assert!(cluster.run(30, |_, _| ("/v2/flags".to_owned(), 404)).is_none());
    assert!(
        cluster
            .run(600, |index, _| (
                "/v2/flags".to_owned(),
                status_if(index == 0, 404)
            ))
            .is_none()
    );
    assert!(cluster.report().is_some());
}

#[test]
fn a_cache_that_mostly_misses_stays_beside_a_placeholder() {
    let mut cluster = Cluster::new(&[1, 1]);
    cluster.run(20, |_, rng| (item(rng), status_if(rng.chance(0.92), 404)));
    let found = cluster.run(600, |index, rng| {
        (item(rng), status_if(index == 0 && rng.chance(0.92), 404))
    });
    assert!(found.is_none());
    assert!(cluster.report().is_some());
}

#[test]
fn rejections_that_all_share_or_that_the_others_never_get_are_no_evidence() {
    for size in [2, 3, 8] {
        let is_quiet = |respond: &dyn Fn(usize, &mut Prng) -> Exchange| {
            let mut cluster = Cluster::serving(size);
            (0..300).all(|_| cluster.run(2, respond).is_none() && cluster.report().is_none())
        };
        for share in [0.1, 0.5, 0.9, 1.0] {
            assert!(
                is_quiet(&|_, rng| (item(rng), status_if(rng.chance(share), 404))),
                "{size}, {share}"
            );
        }
        // Round robin can give one endpoint all requests of a scanner, or the icon that follows each page.
        for missing in [title, |_: &mut Prng| "/icon.png".to_owned()] {
            assert!(
                is_quiet(&|index, rng| if index == 0 {
                    (missing(rng), 404)
                } else {
                    (item(rng), 200)
                }),
                "{size}"
            );
        }
    }
}

#[test]
fn a_rejected_trial_fails_only_while_the_others_serve() {
    let mut cluster = Cluster::serving(2);
    let (_, evidence) = cluster
        .run(60, |index, rng| (item(rng), status_if(index == 0, 404)))
        .expect("it serves nothing");
    cluster.endpoints[0].0.restart(Some(evidence));
    let passes = |cluster: &Cluster, rejection| {
        cluster.endpoints[0]
            .0
            .outcome_of_trial(rejection, cluster.beside(0))
            == AttemptOutcome::Success
    };
    let missing = Some(Rejection::Status(404));
    assert!(passes(&cluster, None) && !passes(&cluster, missing));
    cluster.run(2, |_, rng| (item(rng), 404));
    assert!(passes(&cluster, missing));
}

#[test]
fn a_rare_operation_is_compared_among_many_others() {
    let mut cluster = Cluster::serving(2);
    cluster.run(50, |index, rng| match rng.below(100) {
        0..5 => ("/new".to_owned(), status_if(index == 1, 404)),
        5..30 => (title(rng), 404),
        number => (format!("/v{number}"), 200),
    });
    assert!(
        cluster
            .report()
            .is_some_and(|report| report.contains("disagree about GET /new. b ")),
        "{:?}",
        cluster.report()
    );
}
