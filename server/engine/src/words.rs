//! Redis's quoting, which configuration files and the first line of a library share.
//!
//! Invariant: stored libraries are parsed again at each start, so the rules never change.

/// Splits a line at white space. `"…"` understands the escapes `\n \r \t \b \a \xHH \" \\`, `'…'`
/// only `\'`. Returns `None` if quotes are unbalanced, or a closing quote is not followed by white
/// space.
#[must_use]
pub fn split(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    split_by(line, |byte| byte.is_ascii_whitespace() || *byte == 0)
}

/// Like [`split`], but `is_end` says which bytes end a word without quotes.
pub(crate) fn split_by(line: &[u8], is_end: fn(&u8) -> bool) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii();
    while !rest.is_empty() {
        let (word, after) = next_word(rest, is_end)?;
        words.push(word);
        rest = after.trim_ascii_start();
    }
    Some(words)
}

fn next_word(mut rest: &[u8], is_end: fn(&u8) -> bool) -> Option<(Vec<u8>, &[u8])> {
    let mut word = Vec::new();
    while let [first, after @ ..] = rest {
        rest = after;
        match first {
            b if is_end(b) => break,
            b'"' => return double_quoted(word, rest),
            b'\'' => return single_quoted(word, rest),
            b => word.push(*b),
        }
    }
    Some((word, rest))
}

fn double_quoted(mut word: Vec<u8>, mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    loop {
        match rest {
            [b'\\', b'x', high, low, after @ ..]
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                word.push(hex(*high) << 4 | hex(*low));
                rest = after;
            }
            [b'\\', escaped, after @ ..] => {
                word.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                });
                rest = after;
            }
            [b'"', after @ ..] => return ends_word(word, after),
            [other, after @ ..] => {
                word.push(*other);
                rest = after;
            }
            [] => return None,
        }
    }
}

fn single_quoted(mut word: Vec<u8>, mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    loop {
        match rest {
            [b'\\', b'\'', after @ ..] => {
                word.push(b'\'');
                rest = after;
            }
            [b'\'', after @ ..] => return ends_word(word, after),
            [other, after @ ..] => {
                word.push(*other);
                rest = after;
            }
            [] => return None,
        }
    }
}

fn ends_word(word: Vec<u8>, after: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    match after.first() {
        Some(b) if !b.is_ascii_whitespace() => None,
        _ => Some((word, after)),
    }
}

fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        _ => (digit | 0x20) - b'a' + 10,
    }
}

/// `bytes` in double quotes, so that [`split`] returns them unchanged.
#[must_use]
pub fn quoted(bytes: &[u8]) -> Vec<u8> {
    let mut text = vec![b'"'];
    for &b in bytes {
        match b {
            b'"' | b'\\' => text.extend([b'\\', b]),
            b'\n' => text.extend(b"\\n"),
            b'\r' => text.extend(b"\\r"),
            b'\t' => text.extend(b"\\t"),
            b' '..=b'~' => text.push(b),
            _ => text.extend(format!("\\x{b:02x}").bytes()),
        }
    }
    text.push(b'"');
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn words(line: &str) -> Option<Vec<String>> {
        let words = split(line.as_bytes())?;
        Some(words.into_iter().map(|w| String::from_utf8_lossy(&w).into_owned()).collect())
    }

    #[test]
    fn lines_split_as_redis_splits_them() {
        let cases: &[(&str, Option<&[&str]>)] = &[
            ("port 6379", Some(&["port", "6379"])),
            ("  save   900\t1 ", Some(&["save", "900", "1"])),
            (r#"requirepass "a b\x41\n""#, Some(&["requirepass", "a bA\n"])),
            (r"requirepass 'it\'s'", Some(&["requirepass", "it's"])),
            (r#"save """#, Some(&["save", ""])),
            (r#"a "b"c"#, None),
            (r#"a "b"#, None),
            ("a 'b", None),
            ("a\0b", Some(&["a", "b"])),
            ("", Some(&[])),
        ];
        for (line, expected) in cases {
            let expected = expected.map(|w| w.iter().map(|s| (*s).to_owned()).collect());
            assert_eq!(words(line), expected, "{line}");
        }
    }

    proptest! {
        #[test]
        fn quoting_is_undone_by_splitting(bytes: Vec<u8>) {
            prop_assert_eq!(split(&quoted(&bytes)), Some(vec![bytes]));
        }

        #[test]
        fn splitting_never_panics(bytes: Vec<u8>) {
            let _ = split(&bytes);
        }
    }
}
