//! Who may get whose response.

use bellwether_core::Prng;
use bellwether_route::{HashKey, KeySource};

use super::*;

const CREDENTIALS: &str = "cookie authorization x-client-id x-api-key apikey x_auth_token private-token remote-user x-forwarded-email \
    x-forwarded-client-cert x-csrftoken x-ms-client-principal ocp-apim-subscription-key x-tenant-id";
const UNKNOWN: &str = "x-tenantid x-scope-orgid x-workspace-id accept-profile ssl-client-subject-dn baggage cf-ipcountry x-forwarded-groups \
    x-envoy-peer-metadata cloudfront-viewer-country accept_language";
const HARMLESS: &str =
    "user-agent sec-fetch-user accept-language referer x-forwarded-for x-request-id traceparent cf-ray dnt";

fn parts(list: &str) -> Vec<HashKey> {
    list.split_whitespace()
        .map(|part| HashKey::parse(part).unwrap())
        .collect()
}

fn audience(rules: &KeyRules<'_>, request: &Headers) -> Audience {
    (request.lines().map(|line| rules.audience_of(&line)).max()).unwrap_or(Audience::Anonymous)
}

fn key_of(rules: &KeyRules<'_>, request: &Headers) -> Vec<u8> {
    let source = KeySource {
        client_ip: Ipv4Addr::LOCALHOST.into(),
        host: "",
        path: "/",
        query: None,
        route: "",
        tls_peer: None,
        headers: request,
    };
    let mut key = key("/");
    rules.add_to_key(|| source, &mut key);
    key.bytes.to_vec()
}

#[test]
fn a_header_is_a_credential_unknown_or_harmless() {
    for (names, expected) in [
        (CREDENTIALS, Audience::Credentialed),
        (UNKNOWN, Audience::Unfamiliar),
        (HARMLESS, Audience::Anonymous),
    ] {
        for name in names.split(' ') {
            assert_eq!(
                audience(&KeyRules::default(), &headers(&format!("{name}: a=b"))),
                expected,
                "{name}"
            );
        }
    }
}

#[test]
fn the_operator_decides_only_about_what_is_named() {
    let (ignored, keyed, selecting) = (
        parts("cookie:_ga* header:x-*"),
        parts("cookie:lang header:tenant"),
        parts("header:shard header:api-key"),
    );
    let rules = KeyRules {
        ignored: &ignored,
        keyed: &keyed,
        selecting: [&selecting, &[]],
    };
    for (lines, expected) in [
        (
            "cookie: _ga=1; _ga_X=2; lang=de;\ntenant: a\nshard: 1\nx-other: b",
            Audience::Anonymous,
        ),
        ("cookie: _ga=1; session=2", Audience::Credentialed),
        ("cookie: _gallery_session=1", Audience::Credentialed),
        ("cookie: _ga=1\ncookie: language=de", Audience::Credentialed),
        ("x-api-key: 1", Audience::Credentialed),
        ("api-key: 1", Audience::Credentialed),
        ("other: 1", Audience::Unfamiliar),
    ] {
        assert_eq!(audience(&rules, &headers(lines)), expected, "{lines}");
    }
    let requests = [
        "",
        "tenant: ",
        "tenant: a",
        "tenant: a\ntenant: b",
        "shard: a",
        "api-key: a",
        "api_key: a",
        "cookie: lang=a",
        "cookie: lang=a; lang=b",
    ];
    let keys: std::collections::BTreeSet<_> = requests
        .iter()
        .map(|lines| key_of(&rules, &headers(lines)))
        .collect();
    assert_eq!(keys.len(), requests.len());
    assert_eq!(
        key_of(&rules, &headers("cookie: _ga=1; lang=a")),
        key_of(&rules, &headers("cookie: lang=a"))
    );
}

/// Stores the response to one random request, and offers it to another.
#[test]
fn a_response_is_shared_only_as_far_as_its_service_has_allowed() {
    const DIRECTIVES: [&str; 8] = [
        "public",
        "max-age=0",
        "max-age=9",
        "s-maxage=9",
        "no-cache",
        "must-revalidate",
        "stale-if-error=9",
        "immutable",
    ];
    let names: Vec<_> = [CREDENTIALS, UNKNOWN, HARMLESS, HARMLESS]
        .iter()
        .flat_map(|names| names.split(' '))
        .collect();
    let keyed = parts("header:x-tenant-id header:x-scope-orgid");
    let (mut by_route, mut from_users) = (0, 0);
    for seed in 0..20_000 {
        let mut rng = Prng::new(seed);
        let mut below = |count: usize| (rng.next_u64() % count as u64) as usize;
        let [first, second] = [(); 2].map(|()| {
            (0..below(3))
                .map(|_| (names[below(names.len())], below(2)))
                .collect::<Vec<_>>()
        });
        let said: Vec<_> = DIRECTIVES.into_iter().filter(|_| below(4) == 0).collect();
        let rules = KeyRules {
            keyed: &keyed[..below(3)],
            ..KeyRules::default()
        };
        let settings = [
            SETTINGS,
            WITH_TTL,
            Settings {
                stale_if_error: StaleIfError::For(Duration::from_secs(9)),
                ..SETTINGS
            },
        ][below(3)];

        let [one, other] = [&first, &second].map(|lines| {
            headers(
                &lines
                    .iter()
                    .map(|(name, value)| format!("{name}: a={value}"))
                    .collect::<Vec<_>>()
                    .join("\n"),
            )
        });
        let response = headers(&format!("etag: \"1\"\ncache-control: {}", said.join(", ")));
        let stored = judge(
            &Exchange {
                audience: audience(&rules, &one),
                ..exchange(&response)
            },
            &settings,
        );
        if !stored.is_ok_and(|terms| audience(&rules, &other) <= terms.audience)
            || key_of(&rules, &one) != key_of(&rules, &other)
        {
            continue;
        }

        let is_in = |names: &str, name: &str| names.split(' ').any(|known| known == name);
        let is_keyed = |name: &str| rules.keyed.contains(&HashKey::Header(name.parse().unwrap()));
        let has_credentials = |lines: &[(&str, usize)]| {
            lines
                .iter()
                .any(|(name, _)| is_in(CREDENTIALS, name) && !is_keyed(name))
        };
        let says = |words: &[&str]| words.iter().any(|word| said.contains(word));
        assert!(!has_credentials(&first) || says(&["s-maxage=9"]), "seed {seed}");
        assert!(
            !has_credentials(&second) || says(&["s-maxage=9", "public"]),
            "seed {seed}"
        );
        from_users += u32::from(has_credentials(&first));
        if says(&["no-cache"]) || !says(&["max-age=9", "s-maxage=9", "stale-if-error=9"]) {
            let telling = |lines: &[(&'static str, usize)]| {
                let mut telling: Vec<_> = lines
                    .iter()
                    .copied()
                    .filter(|(name, _)| !is_in(HARMLESS, name))
                    .collect();
                telling.sort_unstable();
                telling
            };
            assert_eq!(telling(&first), telling(&second), "seed {seed}");
            by_route += 1;
        }
    }
    assert!(by_route > 500 && from_users > 500, "{by_route}, {from_users}");
}

#[test]
fn an_unknown_header_allows_revalidation_only_by_a_tag_that_is_no_version_number() {
    for (lines, is_stored) in [
        ("cache-control: no-cache\netag: \"9f3a\"", true),
        ("cache-control: no-cache\netag: W/\"v3\"", false),
        (
            "cache-control: no-cache\nlast-modified: Sun, 09 Sep 2001 01:46:00 GMT",
            false,
        ),
        ("cache-control: max-age=0\netag: \"9f3a\"", false),
        ("cache-control: must-revalidate\netag: \"9f3a\"", false),
    ] {
        let response = headers(lines);
        let exchange = Exchange {
            audience: Audience::Unfamiliar,
            ..exchange(&response)
        };
        assert_eq!(judge(&exchange, &WITH_TTL).is_ok(), is_stored, "{lines}");
    }
}

#[test]
fn the_s_maxage_of_a_prerendered_page_is_no_consent() {
    let response = headers("cache-control: s-maxage=9\nx-nextjs-cache: HIT");
    let stored = |audience| {
        judge(
            &Exchange {
                audience,
                ..exchange(&response)
            },
            &SETTINGS,
        )
        .map(|terms| terms.audience)
    };
    assert_eq!(stored(Audience::Credentialed), Err(NotStored::Credentials));
    assert_eq!(stored(Audience::Anonymous), Ok(Audience::Credentialed));
}
