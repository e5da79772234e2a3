//! Syntax of names, hosts, labels, addresses and regular expressions.

use std::net::IpAddr;

use ipnet::IpNet;

/// Maximum length of a regular expression in bytes.
const MAX_REGEX_BYTES: usize = 1024;
/// Maximum size of a compiled regular expression in bytes.
const MAX_REGEX_PROGRAM_BYTES: usize = 1 << 20;

/// Matches an RFC 1123 label, such as the name of a namespace.
pub fn is_label(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !text.starts_with('-')
        && !text.ends_with('-')
}

/// Matches an RFC 1123 subdomain, such as the name of an object.
pub(crate) fn is_subdomain(text: &str) -> bool {
    (1..=253).contains(&text.len()) && text.split('.').all(is_label)
}

/// Checks the key of a label or an annotation: `[prefix/]name`.
pub(crate) fn check_label_key(key: &str) -> Result<(), &'static str> {
    let (prefix, name) = key.rsplit_once('/').map_or((None, key), |(prefix, name)| (Some(prefix), name));
    if prefix.is_some_and(|prefix| !is_subdomain(prefix)) {
        return Err("the prefix of a key must be a DNS name in lower case");
    }
    if !(1..=63).contains(&name.len()) || !is_qualified(name) {
        return Err(
            "a key must have 1 to 63 letters, digits, -, _ and ., with a letter or digit at both ends",
        );
    }
    Ok(())
}

/// Checks the value of a label.
pub(crate) fn check_label_value(value: &str) -> Result<(), &'static str> {
    if value.is_empty() || value.len() <= 63 && is_qualified(value) {
        Ok(())
    } else {
        Err(
            "the value of a label must have at most 63 letters, digits, -, _ and ., with a letter or digit at both ends",
        )
    }
}

fn is_qualified(text: &str) -> bool {
    let ends = |b: Option<u8>| b.is_some_and(|b| b.is_ascii_alphanumeric());
    ends(text.bytes().next())
        && ends(text.bytes().next_back())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
}

/// Matches a host name without wildcard, in any case, or an IPv4 address: `reviews`, `api.example.com` or
/// `10.0.0.1`.
pub(crate) fn is_host(text: &str) -> bool {
    let name = text.strip_suffix('.').unwrap_or(text);
    (1..=255).contains(&name.len()) && name.split('.').all(is_host_label)
}

fn is_host_label(label: &str) -> bool {
    let ends = |b: Option<u8>| b.is_some_and(|b| b.is_ascii_alphanumeric() || b == b'_');
    label.len() <= 63
        && ends(label.bytes().next())
        && ends(label.bytes().next_back())
        && label.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
}

/// Matches a host name, `*`, or a host name whose first label is `*` or begins with `*-`.
pub(crate) fn is_wildcard_host(text: &str) -> bool {
    match text.strip_prefix('*') {
        Some("") => true,
        Some(rest) => rest.strip_prefix(['.', '-']).is_some_and(is_host),
        None => is_host(text),
    }
}

/// Checks the name of a subset, or of a port of a gateway or sidecar.
pub(crate) fn check_name(text: &str) -> Result<(), &'static str> {
    if (1..=63).contains(&text.len()) && is_qualified(text) {
        Ok(())
    } else {
        Err("must have 1 to 63 letters, digits, -, _ and ., with a letter or digit at both ends")
    }
}

pub(crate) fn is_ip(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok()
}

/// Matches an IP address or a CIDR range.
pub(crate) fn is_subnet(text: &str) -> bool {
    is_ip(text) || text.parse::<IpNet>().is_ok()
}

pub(crate) fn is_header_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b))
}

/// Matches the name of a request header or of a pseudo-header such as `:path`.
pub(crate) fn is_request_header(text: &str) -> bool {
    is_header_name(text)
        || [":method", ":path", ":authority", ":scheme"].iter().any(|part| part.eq_ignore_ascii_case(text))
}

/// Matches a valid value of a header: one line of ASCII.
pub(crate) fn is_header_value(text: &str) -> bool {
    text.bytes().all(|b| b == b'\t' || b == b' ' || b.is_ascii_graphic())
}

/// Matches `region`, `region/zone` or `region/zone/subzone`.
pub(crate) fn is_locality(text: &str) -> bool {
    let parts: Vec<&str> = text.split('/').collect();
    parts.len() <= 3 && parts.iter().all(|part| !part.is_empty() && !part.contains('*'))
}

/// Matches a locality whose last part may be `*`.
pub(crate) fn is_locality_pattern(text: &str) -> bool {
    match text.strip_suffix('*') {
        Some("") => true,
        Some(rest) => rest.strip_suffix('/').is_some_and(is_locality) && rest.split('/').count() <= 3,
        None => is_locality(text),
    }
}

/// Checks that a regular expression compiles within the limits.
pub(crate) fn check_regex(pattern: &str) -> Result<(), String> {
    if pattern.is_empty() {
        return Err("must not be empty; leave out the match to accept any value".to_owned());
    }
    if pattern.len() > MAX_REGEX_BYTES {
        return Err(format!("must have at most {MAX_REGEX_BYTES} bytes, it has {}", pattern.len()));
    }
    match re2::compile(pattern, MAX_REGEX_PROGRAM_BYTES) {
        Ok(_) => Ok(()),
        Err(re2::Error::Program(regex::Error::CompiledTooBig(_))) => {
            Err("must be a smaller regular expression: its repetitions expand to a program that is too large"
                .to_owned())
        }
        Err(error) => {
            let text = error.to_string();
            let why = text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned();
            Err(format!("must be a regular expression in RE2 syntax: {why}"))
        }
    }
}

/// Checks the replacement for matches of `pattern`, in which `\1` is a group and `\\` a backslash.
pub(crate) fn check_regex_substitution(pattern: &str, text: &str) -> Result<(), String> {
    // An invalid pattern is reported at its own field.
    let Ok(pattern) = re2::compile(pattern, MAX_REGEX_PROGRAM_BYTES) else { return Ok(()) };
    let groups = pattern.captures_len();
    let mut rest = text;
    while let Some((_, after)) = rest.split_once('\\') {
        let next = after.chars().next();
        let is_group = next.and_then(|c| c.to_digit(10)).is_some_and(|group| (group as usize) < groups);
        if !is_group && next != Some('\\') {
            let last = groups.saturating_sub(1).min(9);
            return Err(format!(
                "must have a group of match after each \\, \\0 to \\{last}, or a second \\ for a literal backslash"
            ));
        }
        rest = after.get(1..).unwrap_or_default();
    }
    Ok(())
}

/// Matches an `http` or `https` URL with a host.
pub(crate) fn is_http_url(text: &str) -> bool {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    rest.is_some_and(|rest| {
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let host = authority.rsplit_once(':').map_or(authority, |(host, port)| {
            if port.bytes().all(|b| b.is_ascii_digit()) && !port.is_empty() { host } else { "" }
        });
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        is_host(host) || is_ip(bare)
    })
}

/// Protocols that a port can have.
pub(crate) const PROTOCOLS: &[&str] = &[
    "HTTP",
    "HTTPS",
    "GRPC",
    "GRPC-WEB",
    "HTTP2",
    "HTTP_PROXY",
    "MONGO",
    "MYSQL",
    "REDIS",
    "TCP",
    "TLS",
    "UDP",
    "HBONE",
];

pub(crate) fn is_protocol(text: &str) -> bool {
    PROTOCOLS.iter().any(|protocol| protocol.eq_ignore_ascii_case(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_label_of_a_host_may_have_a_wildcard() {
        for good in [
            "*",
            "*.example.com",
            "*-a.example.com",
            "a",
            "reviews.default.svc.cluster.local",
            "a_b.c",
            "A.b.",
            "404.service.consul",
            "404",
            "10.0.0.1",
            "1.2.",
        ] {
            assert!(is_wildcard_host(good), "{good}");
        }
        for bad in ["", "a.*.b", "*a.b", "a..b", "-a.b", "a-.b", "a b", "*.", "a/b", "a:80"] {
            assert!(!is_wildcard_host(bad), "{bad}");
        }
    }

    #[test]
    fn names_and_labels_follow_rfc_1123() {
        assert!(is_label("a-1") && !is_label("A") && !is_label("-a") && !is_label(&"a".repeat(64)));
        assert!(is_subdomain("a.b") && !is_subdomain("a..b"));
        assert!(
            check_label_key("app.kubernetes.io/name").is_ok()
                && check_label_key("a/").is_err()
                && check_label_key("").is_err()
        );
        assert!(
            check_label_value("").is_ok()
                && check_label_value("v1.2_x").is_ok()
                && check_label_value("a b").is_err()
        );
    }

    #[test]
    fn names_of_subsets_have_the_characters_that_the_message_lists() {
        for good in ["v1", "V1.2_x-y", "1", &"a".repeat(63)] {
            assert_eq!(check_name(good), Ok(()), "{good}");
        }
        for bad in ["", "v 1", "v/1", "-v1", "v1.", "_", &"a".repeat(64)] {
            assert!(check_name(bad).unwrap_err().contains("letters, digits, -, _ and ."), "{bad}");
        }
    }

    #[test]
    fn header_names_and_values_have_valid_characters() {
        assert!(
            is_header_name("x-a")
                && !is_header_name(":path")
                && !is_header_name("")
                && !is_header_name("a b")
        );
        assert!(is_request_header("x-a") && is_request_header(":Path") && !is_request_header(":status"));
        assert!(is_header_value("a b") && !is_header_value("a\nb") && !is_header_value("\u{e9}"));
    }

    #[test]
    fn expressions_have_limits() {
        assert!(check_regex("^/api/v[0-9]+$").is_ok());
        assert!(check_regex("(").unwrap_err().contains("RE2"));
        assert!(check_regex("(?=x)").is_err());
        assert!(check_regex(&"a".repeat(1025)).unwrap_err().contains("1024"));
        assert!(check_regex("((((a{100}){100}){100}){100})").unwrap_err().contains("smaller"));
        assert!(check_regex("").is_err());
    }

    #[test]
    fn substitutions_refer_to_existing_groups() {
        for good in ["/x", r"/\0", r"/\1/x", r"a\\2"] {
            assert_eq!(check_regex_substitution("^/a/(.*)$", good), Ok(()), "{good}");
        }
        for bad in [r"\2", r"\x", "\\"] {
            assert!(check_regex_substitution("^/a/(.*)$", bad).unwrap_err().contains(r"\0 to \1"), "{bad}");
        }
    }

    #[test]
    fn localities_and_urls() {
        assert!(is_locality_pattern("us/*") && is_locality_pattern("*") && is_locality_pattern("us/a/b"));
        assert!(!is_locality_pattern("us/*/b") && !is_locality_pattern("") && !is_locality_pattern("us*"));
        assert!(
            is_http_url("https://a.b/keys")
                && is_http_url("http://127.0.0.1:80")
                && is_http_url("http://[::1]:80/")
        );
        assert!(!is_http_url("ftp://a") && !is_http_url("https://") && !is_http_url("https://a b/"));
    }
}
