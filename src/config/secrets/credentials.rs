//! Credentials that are recognised by their form: parts of URLs, and values of keys such as `password`.
//!
//! Nothing is parsed here, because the texts that need this most are those that a parser has refused.

use std::ops::Range;

use super::{STARS, SecretPart};

/// Parts of the names of keys and headers whose values are credentials, without `-` and `_`.
const KEY_PARTS: &str = "passw passphrase requirepass masterauth secret authorization bearer apikey accesskey authkey \
    sessionkey signingkey sharedkey encryptionkey licensekey hmac mackey";
/// Last words of such names, which count with a typing error too.
const KEY_ENDS: &str = "password passwd secret token credential pass";
/// Whole names.
const KEYS: &str = "pw pwd psk auth privatekey send sendhex";

/// Beginnings of the hashes in password files.
const HASHES: [&str; 8] = ["$2a$", "$2b$", "$2y$", "$apr1$", "$5$", "$6$", "$argon2", "{SHA}"];

/// True if the name of a key or header, which may be misspelled, says that its value is a credential.
pub(super) fn is_credential(key: &str, value: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let letters = key.replace(|c: char| !c.is_ascii_alphanumeric(), "");
    let has_sign = |sign: char| {
        value
            .split([' ', ','])
            .next()
            .is_some_and(|word| word.contains(sign))
    };
    if KEY_PARTS.split(' ').any(|part| letters.contains(part))
        || key.contains("_token")
        || key.contains("-token")
        || key.starts_with("x-") && key.ends_with("-key")
        || key.ends_with("cookie") && has_sign('=')
        || letters == "basicauth" && has_sign(':')
    {
        return true;
    }
    let last = key.rsplit(['-', '_', '{']).next().unwrap_or("");
    let ends_with = |word: &str| {
        let errors = word.len() / 4;
        // Each error adds at most one foreign letter. Counting those is much cheaper than the distance.
        let foreign = || {
            last.chars()
                .filter(|c| !word.bytes().any(|own| *c == char::from(own)))
                .count()
        };
        letters.ends_with(word)
            || last.len().abs_diff(word.len()) <= 2
                && foreign() <= errors
                && strsim::osa_distance(last, word) <= errors
    };
    let is_named = KEYS.split(' ').any(|name| name == letters) || KEY_ENDS.split(' ').any(ends_with);
    // These names are also used for files, for switches, by transactions (`pass`) and by nginx (`proxy_pass`).
    let word = value.split([' ', ',', '}', '\r', '\n']).next().unwrap_or("");
    let is_file = word.starts_with(['/', '.']) && !looks_random(word);
    is_named
        && !is_file
        && letters != "pass"
        && !matches!(word, "true" | "false" | "off")
        && crate::jobs::find(&letters, "route").is_none()
}

/// True if a text has a long run of both letters and digits, as generated credentials do.
pub(super) fn looks_random(text: &str) -> bool {
    let mut runs = text.split(|c: char| !c.is_ascii_alphanumeric());
    runs.any(|run| run.len() >= 12 && run.contains(char::is_numeric) && run.contains(char::is_alphabetic))
}

/// A credential in a URL.
struct UrlCredential {
    secret: Range<usize>,
    /// The secret with the text by which it is recognised: `name=` or `@`.
    context: Range<usize>,
}

/// User info and query values of the URLs and paths in a text.
fn in_urls(text: &str) -> Vec<UrlCredential> {
    let mut found = Vec::new();
    let mut start = 0;
    for word in text.split(|c: char| c.is_ascii_whitespace() || matches!(c, '"' | '<' | '>')) {
        let url = word.trim_end_matches([',', ']', '\'']);
        let user = user_info(url);
        let rest = user.as_ref().map_or(0, |user| user.end);
        found.extend(user.map(|user| UrlCredential {
            secret: start + user.start..start + user.end,
            context: start + user.start..start + user.end + 1,
        }));
        let has_scheme = url.contains("://");
        // `(?` begins a group of a regex.
        let is_path = url.contains('/') && !url.contains("(?");
        let query = url[rest..].find('?').filter(|_| has_scheme || is_path);
        let mut at = start + rest + query.unwrap_or(0) + 1;
        for parameter in query.iter().flat_map(|sign| url[rest + sign + 1..].split('&')) {
            // In a path, a parameter without a value is a switch such as `?stale`.
            let name = parameter.find('=').map(|sign| sign + 1);
            let name = name.or(has_scheme.then_some(0));
            if let Some(name) = name.filter(|name| is_literal(&parameter[*name..])) {
                let end = at + parameter.len();
                found.push(UrlCredential {
                    secret: at + name..end,
                    context: at..end,
                });
            }
            at += parameter.len() + 1;
        }
        start += word.len() + 1;
    }
    found
}

/// Text before the `@` of a URL, also without a scheme or with a password that is not escaped.
fn user_info(url: &str) -> Option<Range<usize>> {
    let Some(start) = url.find("://").map(|at| at + 3) else {
        let user = &url[..url.rfind('@')?];
        return (user.contains(':') && !user.contains('/')).then_some(0..user.len());
    };
    let rest = &url[start..];
    let authority = &rest[..rest.find(['/', '?', '#']).unwrap_or(rest.len())];
    let after_colon = authority.rsplit(']').next()?.split_once(':');
    let is_port = |text: &str| text.starts_with("${") || text.parse::<u16>().is_ok();
    let end = match authority.rfind('@') {
        None if after_colon.is_some_and(|(_, text)| !is_port(text)) => rest.rfind('@'),
        end => end,
    };
    Some(start..start + end.filter(|end| *end > 0)?)
}

/// False for a value that is empty, masked already, or only a placeholder: `${TOKEN}`, `{path}`, `$1`.
fn is_literal(value: &str) -> bool {
    let name = value.strip_prefix('$').unwrap_or(value);
    let is_group = name != value && name.parse::<u8>().is_ok();
    let is_named = name.starts_with('{') && name.find('}') == Some(name.len() - 1) && !name.contains(":-");
    !(value.is_empty() || value == STARS || is_group || is_named)
}

/// Credentials of the URLs in a text.
pub(super) fn of_urls(text: &str) -> Vec<SecretPart> {
    if !text.bytes().any(|byte| matches!(byte, b'@' | b'?')) {
        return Vec::new();
    }
    let part = |UrlCredential { secret, context }| SecretPart {
        stand_in: [
            &text[context.start..secret.start],
            STARS,
            &text[secret.end..context.end],
        ]
        .concat(),
        text: text[context].to_owned(),
    };
    in_urls(text).into_iter().map(part).collect()
}

/// The text with stars for the credentials of its URLs.
pub(super) fn without_those_of_urls(text: &str) -> String {
    let mut out = String::new();
    let mut copied = 0;
    for UrlCredential { secret, .. } in in_urls(text) {
        out.extend([&text[copied..secret.start], STARS]);
        copied = secret.end;
    }
    out + &text[copied..]
}

/// Credentials in a line that was pasted from another kind of file: the hash of a password, a value of `.env`, or a password
/// of `.netrc`.
fn of_other_files(line: &str) -> Option<Range<usize>> {
    let end = line.trim_end().len();
    let mut after_colons = line.match_indices(':').map(|(at, _)| at + 1);
    if let Some(start) = after_colons.find(|at| HASHES.iter().any(|hash| line[*at..].starts_with(hash))) {
        return Some(
            start
                ..line[start..end]
                    .find([' ', '"', '\'', ','])
                    .map_or(end, |length| start + length),
        );
    }
    let is_variable = |name: &str| {
        let name = name.trim_start().trim_start_matches("export ");
        !name.is_empty()
            && name
                .bytes()
                .all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_')
    };
    let start = match line.split_once('=') {
        Some((name, _)) if is_variable(name) => name.len() + 1,
        _ if line.contains(": ") || line.trim_start().starts_with('#') => return None,
        _ => line.find("password ")? + "password ".len(),
    };
    (start < end).then_some(start..end)
}

/// Credentials in a line of a file, which need not be valid YAML.
pub(super) fn in_line(line: &str) -> Vec<Range<usize>> {
    let mut found: Vec<_> = in_urls(line).into_iter().map(|url| url.secret).collect();
    found.extend(of_other_files(line));
    let first_brace = line.find('{').unwrap_or(line.len());
    let mut at = 0;
    while let Some(colon) = line[at..].find(':').map(|colon| at + colon) {
        let before = line[at..colon].trim_end_matches(['"', '\'']);
        let mut words = before.rsplit(|c: char| !(c.is_ascii_alphanumeric() || "-_{".contains(c)));
        let key = words.next().unwrap_or("").to_ascii_lowercase();
        at = colon + 1;
        let is_variable = before[..before.len() - key.len()].ends_with('$');
        let value = line[at..].trim_start();
        // A generated file can be one long line.
        let beginning = value
            .char_indices()
            .nth(64)
            .map_or(value, |(end, _)| &value[..end]);
        // Other proxies write a header as one text: `proxy_set_header: Authorization "Bearer …"`.
        let header = beginning
            .trim_start_matches(['[', '"', '\''])
            .split_once(' ')
            .filter(|(name, _)| crate::units::is_token(name));
        let sets_credential =
            key.contains("header") && header.is_some_and(|(name, value)| is_credential(name, value));
        if is_variable || !(sets_credential || is_credential(&key, beginning)) {
            continue;
        }
        let start = line.len() - value.len();
        let (opening, length) = match value.chars().next() {
            None | Some('{') => continue,
            Some(quote @ ('"' | '\'')) => (1, value[1..].find(quote)),
            Some('[') => (1, value[1..].find(']')),
            Some(_) if first_brace < colon => (0, value.find([',', '}'])),
            Some(_) => (0, value.find(" #")),
        };
        at = length.map_or(line.len(), |length| start + opening + length);
        found.push(start + opening..start + line[start..at].trim_end().len().max(opening));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_lose_user_info_and_query_values() {
        for (text, expected) in [
            ("https://ann:pw@h/a?k=v&x=&y=2", "https://***@h/a?k=***&x=&y=***"),
            ("redis://:p/w?@h:1/0", "redis://***@h:1/0"),
            ("ann:pw@h:1", "***@h:1"),
            ("http://h/?token", "http://h/?***"),
            ("POST /a?k=v", "POST /a?k=***"),
            ("http://h/?k=${KEY:-v}", "http://h/?k=***"),
        ] {
            assert_eq!(without_those_of_urls(text), expected);
        }
        for text in [
            "http://h:80/@ann",
            "http://[::1]/@ann",
            "ann@shop.example",
            "unix:/run/a@b.sock",
            "/a?stale&k=${KEY}&p={path}&g=$1",
            "ready?",
            "/a(?=b)",
        ] {
            assert_eq!(without_those_of_urls(text), text);
        }
    }

    #[test]
    fn values_of_keys_for_credentials_are_found_in_broken_lines() {
        for (line, expected) in [
            ("  password: a, b # c", &["a, b"][..]),
            ("auth: { bearer_tokn: a, viewer_token: \"b", &["a", "b"]),
            ("{\"X-Api-Key\":\"é\",\"path\":\"/\"}", &["é"]),
            ("token: /run/token", &[]),
            ("path: ${MY_SECRET:-/a}", &[]),
        ] {
            let found: Vec<_> = in_line(line).into_iter().map(|range| &line[range]).collect();
            assert_eq!(found, expected);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_answered(line in "(://|password|[:@?=&/\"'{}\\[\\]$ é,a\u{a0}]){0,12}") {
            proptest::prop_assert!(in_line(&line).into_iter().all(|range| line.get(range).is_some()));
            proptest::prop_assert_eq!(of_urls(&line).is_empty(), without_those_of_urls(&line) == line);
        }
    }
}
