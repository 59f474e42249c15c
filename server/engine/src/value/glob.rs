//! Glob patterns as Redis matches them: `*`, `?`, `[a-z]`, `[^a]`, `\`; over any bytes.
//!
//! Used by KEYS, SCAN MATCH, PSUBSCRIBE, CONFIG GET and ACL. The matcher backtracks to the last
//! star only. A hostile pattern therefore costs at most pattern × text steps and no stack. The
//! results, odd ones included, are Redis's; the tests check that. Matching must never allocate.

use std::ops::ControlFlow;

use super::equal;

/// Whether upper and lower case differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Case {
    /// `a` does not match `A`: keys and channels.
    Sensitive,
    /// `a` matches `A`, in ASCII only: names of commands and directives.
    Insensitive,
}

/// A prepared pattern: the common shapes are compared without walking the pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Glob {
    pattern: Box<[u8]>,
    shape: Shape,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// `*`
    Any,
    /// No metacharacter at all.
    Exact,
    /// Ordinary bytes, then one star.
    Prefix,
    /// Anything else.
    General,
}

impl Glob {
    /// Prepares `pattern`. Every byte string is a valid pattern.
    #[must_use]
    pub fn new(pattern: &[u8]) -> Self {
        let special = |byte: &u8| matches!(byte, b'*' | b'?' | b'[' | b'\\');
        let shape = match pattern.iter().position(special) {
            None => Shape::Exact,
            Some(0) if pattern == b"*" => Shape::Any,
            Some(at) if pattern[at] == b'*' && at + 1 == pattern.len() => Shape::Prefix,
            Some(_) => Shape::General,
        };
        Self { pattern: pattern.into(), shape }
    }

    /// The original pattern.
    #[must_use]
    pub fn pattern(&self) -> &[u8] {
        &self.pattern
    }

    /// Whether this is `*`. KEYS and SCAN then skip matching and so return the empty key too, which
    /// [`Glob::matches`], like Redis's matcher, rejects.
    #[must_use]
    pub fn is_any(&self) -> bool {
        self.shape == Shape::Any
    }

    /// The only text that matches, if the pattern has no metacharacters.
    #[must_use]
    pub fn exact(&self) -> Option<&[u8]> {
        (self.shape == Shape::Exact).then_some(&self.pattern)
    }

    /// Whether `text` matches, case-sensitively.
    #[inline]
    #[must_use]
    pub fn matches(&self, text: &[u8]) -> bool {
        match self.shape {
            Shape::Any => !text.is_empty(),
            Shape::Exact => equal(text, &self.pattern),
            Shape::Prefix => {
                let prefix = &self.pattern[..self.pattern.len() - 1];
                text.get(..prefix.len()).is_some_and(|head| equal(head, prefix))
            }
            Shape::General => glob_matches(&self.pattern, text, Case::Sensitive),
        }
    }
}

/// Whether `text` matches `pattern`.
///
/// Odd, but as in Redis: an empty text matches only the empty pattern, not even `*`; a class
/// without `]` ends with the pattern; `[^]` matches any byte and `[]` none; a range may be reversed
/// and compares *signed* bytes; an escaped byte in a class is always case-sensitive. Unlike in
/// Redis, a pattern may hold more than 1,000 stars.
///
/// Complexity: O(pattern × text) at worst, O(pattern + text) with at most one star.
#[must_use]
pub fn glob_matches(pattern: &[u8], text: &[u8], case: Case) -> bool {
    if text.is_empty() {
        return pattern.is_empty();
    }
    let (mut p, mut t) = (0, 0);
    // Where to continue after a mismatch: after the last star, which then matches one more byte.
    let mut retry: Option<(usize, usize)> = None;
    while t < text.len() {
        if pattern.get(p) == Some(&b'*') {
            while pattern.get(p) == Some(&b'*') {
                p += 1;
            }
            if p == pattern.len() {
                return true;
            }
            retry = Some((p, t));
            continue;
        }
        match one(pattern, p, text[t], case) {
            ControlFlow::Continue(next) => {
                p = next;
                t += 1;
            }
            ControlFlow::Break(()) => {
                let Some((after_star, from)) = retry else {
                    return false;
                };
                // Earlier stars need no retry: they could only leave less text for this one.
                let Some(from) = next_start(pattern, after_star, text, from + 1, case) else {
                    return false;
                };
                retry = Some((after_star, from));
                (p, t) = (after_star, from);
            }
        }
    }
    pattern[p..].iter().all(|byte| *byte == b'*')
}

/// The next position at which the pattern after a star can match. If that pattern begins with a
/// literal byte, this is the next occurrence of it.
fn next_start(
    pattern: &[u8],
    after_star: usize,
    text: &[u8],
    from: usize,
    case: Case,
) -> Option<usize> {
    let rest = text.get(from..).filter(|rest| !rest.is_empty())?;
    let first = pattern[after_star];
    if case == Case::Insensitive || matches!(first, b'?' | b'[' | b'\\') {
        return Some(from);
    }
    rest.iter().position(|byte| *byte == first).map(|skipped| from + skipped)
}

/// Matches one byte against the pattern element at `p`, which is not a star. Continues with the
/// start of the next element.
#[inline]
fn one(pattern: &[u8], p: usize, byte: u8, case: Case) -> ControlFlow<(), usize> {
    let verdict = |matched: bool, next| {
        if matched { ControlFlow::Continue(next) } else { ControlFlow::Break(()) }
    };
    match pattern[p..] {
        [b'?', ..] => ControlFlow::Continue(p + 1),
        [b'[', ..] => {
            let (matched, next) = class(pattern, p + 1, byte, case);
            verdict(matched, next)
        }
        [b'\\', escaped, ..] => verdict(same(escaped, byte, case), p + 2),
        [literal, ..] => verdict(same(literal, byte, case), p + 1),
        // The pattern has ended, but the text has not.
        [] => ControlFlow::Break(()),
    }
}

fn same(a: u8, b: u8, case: Case) -> bool {
    a == b || case == Case::Insensitive && a.eq_ignore_ascii_case(&b)
}

/// Matches `byte` against the class whose content begins at `p`. Also returns the end of the class.
fn class(pattern: &[u8], mut p: usize, byte: u8, case: Case) -> (bool, usize) {
    let negated = pattern.get(p) == Some(&b'^');
    p += usize::from(negated);
    let mut found = false;
    loop {
        match pattern[p..] {
            [] => break,
            [b'\\', escaped, ..] => {
                found |= escaped == byte;
                p += 2;
            }
            [b']', ..] => {
                p += 1;
                break;
            }
            [from, b'-', to, ..] => {
                found |= in_range(from, to, byte, case);
                p += 3;
            }
            [literal, ..] => {
                found |= same(literal, byte, case);
                p += 1;
            }
        }
    }
    (found != negated, p)
}

/// Compares signed bytes, because Redis compares `char`, which is signed on x86-64.
fn in_range(from: u8, to: u8, byte: u8, case: Case) -> bool {
    // The ends are swapped before they are lowercased, so `[Z-a]` ignoring case matches nothing.
    let (low, high) = if (from as i8) > (to as i8) { (to, from) } else { (from, to) };
    let fold = |byte: u8| match case {
        Case::Sensitive => byte as i8,
        Case::Insensitive => byte.to_ascii_lowercase() as i8,
    };
    (fold(low)..=fold(high)).contains(&fold(byte))
}

#[cfg(test)]
mod tests;
