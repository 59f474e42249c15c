//! Values with their own syntax: save points, buffer limits, event classes, addresses and the like.

use std::collections::BTreeSet;
use std::path::Path;

use super::directive::BIND_MAX;
use super::host_port::HostPort;
use super::types::{BufferLimit, SavePoint};
use super::value::{Lines, Reason, Value, size};

/// Names of the client classes in CONFIG GET.
pub(super) const LIMIT_CLASSES: [&str; 3] = ["normal", "slave", "pubsub"];
/// Their names in CONFIG REWRITE.
pub(super) const LIMIT_NAMES: [&str; 3] = ["normal", "replica", "pubsub"];
/// Maximum number of patterns of keys. Eviction may match a key against each.
const PATTERNS_MAX: usize = 64;
/// Maximum length of one, in bytes.
const PATTERN_LEN_MAX: usize = 256;

fn text(word: &[u8]) -> Option<&str> {
    std::str::from_utf8(word).ok()
}

fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    text(word)?.parse().ok()
}

pub(super) fn save_points(words: &[&[u8]], before: &Value, lines: Lines) -> Result<Value, Reason> {
    if let [b""] | [] = words {
        return Ok(Value::SavePoints(Vec::new()));
    }
    let mut points = match (lines, before) {
        (Lines::AddUp, Value::SavePoints(points)) => points.clone(),
        _ => Vec::new(),
    };
    let (pairs, []) = words.as_chunks::<2>() else {
        return Err("Invalid save parameters".into());
    };
    for [seconds, changes] in pairs {
        let (Some(seconds), Some(changes)) = (number::<u64>(seconds), number(changes)) else {
            return Err("Invalid save parameters".into());
        };
        if seconds == 0 {
            return Err("Invalid save parameters".into());
        }
        points.push(SavePoint { seconds, changes });
    }
    Ok(Value::SavePoints(points))
}

pub(super) fn buffer_limits(words: &[&[u8]], before: &Value) -> Result<Value, Reason> {
    const BAD: &str = "Error in hard, soft or soft_seconds setting in buffer limit configuration.";
    let mut limits = match before {
        Value::BufferLimits(limits) => *limits,
        _ => Default::default(),
    };
    let (quads, []) = words.as_chunks::<4>() else {
        return Err("Wrong number of arguments in buffer limit configuration.".into());
    };
    for [class, hard, soft, seconds] in quads {
        let class = match class.to_ascii_lowercase().as_slice() {
            b"normal" => 0,
            b"replica" | b"slave" => 1,
            b"pubsub" => 2,
            _ => {
                return Err("Invalid client class specified in buffer limit configuration.".into());
            }
        };
        let bytes = |word| size(word).and_then(|n| u64::try_from(n).ok());
        let (Some(hard_bytes), Some(soft_bytes)) = (bytes(hard), bytes(soft)) else {
            return Err(BAD.into());
        };
        let soft_seconds = number(seconds).ok_or(BAD)?;
        limits[class] = BufferLimit { hard_bytes, soft_bytes, soft_seconds };
    }
    Ok(Value::BufferLimits(limits))
}

pub(super) fn oom_scores(words: &[&[u8]]) -> Result<Value, Reason> {
    let words: [&[u8]; 3] = words.try_into().map_err(|_| "wrong number of arguments")?;
    let mut scores = [0; 3];
    for (score, word) in scores.iter_mut().zip(words) {
        *score = number(word)
            .filter(|n| (-2000..=2000).contains(n))
            .ok_or("Invalid oom-score-adj-values, elements must be between -2000 and 2000.")?;
    }
    Ok(Value::OomScores(scores))
}

pub(super) fn addresses(words: &[&[u8]]) -> Result<Value, Reason> {
    if words.len() > BIND_MAX {
        return Err("Too many bind addresses specified.".into());
    }
    // `bind ""` listens on no TCP address.
    let words = if let [b""] = words { &[] } else { words };
    let list: Option<Vec<_>> = words.iter().map(|word| text(word).map(str::to_owned)).collect();
    list.map(Value::Addresses).ok_or("a bind address is not valid UTF-8".into())
}

/// Each node asks all its peers several times a second while it waits.
pub const PEERS_MAX: usize = 100;

/// Commas may separate them too, as in the lists of other servers.
pub(super) fn peers(words: &[&[u8]], before: &Value, lines: Lines) -> Result<Value, Reason> {
    let mut list = match (lines, before) {
        (Lines::AddUp, Value::Addresses(list)) if words != [b""] => list.clone(),
        _ => Vec::new(),
    };
    let words = words
        .iter()
        .flat_map(|word| word.split(|byte| *byte == b',' || byte.is_ascii_whitespace()));
    let mut in_line = BTreeSet::new();
    for peer in words.filter(|word| !word.is_empty()).map(String::from_utf8_lossy) {
        let HostPort { host, port } = HostPort::split(&peer).unwrap_or_default();
        let is_name = (1..=255).contains(&host.len())
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        if !(is_name || peer.parse::<std::net::SocketAddr>().is_ok())
            || port.parse::<std::num::NonZeroU16>().is_err()
        {
            return Err(format!(
                "'{}' is no host:port, such as db-1:6379 or [fd00::1]:6379",
                peer.escape_default()
            )
            .into());
        }
        // Within one line a repetition is a typing error, but a later line may repeat the list to extend it.
        if !in_line.insert(peer.to_ascii_lowercase()) {
            return Err(format!("'{peer}' is listed twice").into());
        }
        if list.iter().any(|known| known.eq_ignore_ascii_case(&peer)) {
            continue;
        }
        if list.len() == PEERS_MAX {
            return Err(format!("there may be at most {PEERS_MAX} peers").into());
        }
        list.push(peer.into_owned());
    }
    Ok(Value::Addresses(list))
}

pub(super) fn percentiles(words: &[&[u8]]) -> Result<Value, Reason> {
    if let [b""] | [] = words {
        return Ok(Value::Percentiles(Vec::new()));
    }
    let mut list = Vec::with_capacity(words.len());
    for word in words {
        let percentile =
            number::<f64>(word).ok_or("Invalid latency-tracking-info-percentiles parameters")?;
        if !(0.0..=100.0).contains(&percentile) {
            return Err(
                "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]"
                    .into(),
            );
        }
        list.push(percentile);
    }
    Ok(Value::Percentiles(list))
}

pub(super) fn host_port(words: &[&[u8]]) -> Result<Value, Reason> {
    match words {
        [b""] | [] => Ok(Value::HostPort(None)),
        [no, one] if no.eq_ignore_ascii_case(b"no") && one.eq_ignore_ascii_case(b"one") => {
            Ok(Value::HostPort(None))
        }
        [host, port] => {
            let port = number(port).ok_or("Invalid master port")?;
            Ok(Value::HostPort(Some((String::from_utf8_lossy(host).into_owned(), port))))
        }
        _ => Err("wrong number of arguments".into()),
    }
}

/// An empty list lets any key be evicted or any job be lost, so only `""` makes one, and never a line that was misread.
pub(super) fn patterns(words: &[&[u8]], before: &Value, lines: Lines) -> Result<Value, Reason> {
    let mut list = match (words, lines, before) {
        ([], ..) => {
            return Err("expected patterns without quotes in them, or \"\" for no patterns".into());
        }
        ([b""], ..) => return Ok(Value::Patterns(Vec::new())),
        (_, Lines::AddUp, Value::Patterns(list)) => list.clone(),
        _ => Vec::new(),
    };
    for word in words {
        check_pattern(word)?;
        if !list.iter().any(|known| known == word) {
            list.push(word.to_vec());
        }
        if list.len() > PATTERNS_MAX {
            return Err(format!("there may be at most {PATTERNS_MAX} patterns").into());
        }
    }
    Ok(Value::Patterns(list))
}

fn check_pattern(pattern: &[u8]) -> Result<(), Reason> {
    if pattern.is_empty() || pattern.len() > PATTERN_LEN_MAX {
        return Err(format!("a pattern must have 1 to {PATTERN_LEN_MAX} bytes").into());
    }
    if pattern.iter().any(|byte| byte.is_ascii_control() || b" \"'".contains(byte)) {
        return Err(
            "a pattern cannot contain spaces, quotes or control characters: write ? for one".into(),
        );
    }
    if pattern.starts_with(b"#") {
        return Err(
            "a comment needs a line of its own; write [#] for a key that begins with #".into()
        );
    }
    let (mut bytes, mut is_in_class) = (pattern.iter(), false);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'[' => is_in_class = true,
            b']' => is_in_class = false,
            _ => {}
        }
    }
    match is_in_class {
        true => Err("a pattern has a [ without a ]: write [[] for the character itself".into()),
        false => Ok(()),
    }
}

/// Commas may separate them too. What looks like a pattern or a comment is refused, since it would match no key.
pub(super) fn prefixes(words: &[&[u8]], before: &Value, lines: Lines) -> Result<Value, Reason> {
    let mut list = match (words, lines, before) {
        ([], ..) => return Err("expected prefixes, or \"\" for all keys".into()),
        ([b""], ..) => return Ok(Value::Patterns(Vec::new())),
        (_, Lines::AddUp, Value::Patterns(list)) => list.clone(),
        _ => Vec::new(),
    };
    let words = words.iter().flat_map(|word| word.split(|byte| b", \t".contains(byte)));
    for prefix in words.filter(|word| !word.is_empty()) {
        if prefix.contains(&b'*') {
            return Err("these are prefixes, not patterns: leave out the *".into());
        }
        if prefix.starts_with(b"#") {
            return Err("a comment needs a line of its own".into());
        }
        if prefix.iter().any(|byte| byte.is_ascii_control() || b"\"'".contains(byte)) {
            return Err("a prefix cannot contain quotes or control characters".into());
        }
        list.push(prefix.to_vec());
    }
    // So that equal rules compare as equal.
    list.sort_unstable();
    list.dedup();
    if !(1..=PATTERNS_MAX).contains(&list.len())
        || list.iter().any(|prefix| prefix.len() > PATTERN_LEN_MAX)
    {
        return Err(format!(
            "expected 1 to {PATTERNS_MAX} prefixes of at most {PATTERN_LEN_MAX} bytes"
        )
        .into());
    }
    Ok(Value::Patterns(list))
}

pub(super) fn directory(word: &[u8]) -> Result<Value, Reason> {
    use std::os::unix::ffi::{OsStrExt, OsStringExt};
    let path = Path::new(std::ffi::OsStr::from_bytes(if word.is_empty() { b"." } else { word }));
    let path = path.canonicalize().map_err(|error| reason_of(&error))?;
    if !path.is_dir() {
        return Err("Not a directory".into());
    }
    Ok(Value::Text(path.into_os_string().into_vec().into()))
}

/// The operating system's text of an I/O error, without Rust's `(os error 2)`.
pub fn reason_of(error: &std::io::Error) -> Reason {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned().into()
}
