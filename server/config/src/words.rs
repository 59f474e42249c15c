//! The text and the words of files that operators edit.

use std::borrow::Cow;

pub use holdfast_engine::words::{quoted, split};

/// The text of a file, without the byte order mark that some editors put before UTF-8. Each line ends with LF,
/// also one that ended with CR alone.
///
/// # Errors
/// What to do about a file in UTF-16.
pub fn text_of(content: &[u8]) -> Result<Cow<'_, [u8]>, &'static str> {
    let mut text = Cow::Borrowed(match content {
        [0xef, 0xbb, 0xbf, text @ ..] => text,
        [0xff, 0xfe, ..]
        | [0xfe, 0xff, ..]
        | [1..=0xff, 0, 1..=0xff, 0, ..]
        | [0, 1..=0xff, 0, 1..=0xff, ..] => return Err("it is in UTF-16: save it as UTF-8"),
        text => text,
    });
    for at in 0..text.len() {
        if text[at] == b'\r' && text.get(at + 1) != Some(&b'\n') {
            text.to_mut()[at] = b'\n';
        }
    }
    Ok(text)
}

/// A likely cause of an error in this line that is hard to see, as the end of a message.
#[must_use]
pub fn hidden_cause(line: &[u8]) -> Option<&'static str> {
    if line.windows(2).any(|pair| pair == "\u{a0}".as_bytes()) {
        return Some("The line has a no-break space (U+00A0): replace it with an ordinary space");
    }
    // In the rules of a user, `#` begins the hash of a password.
    let is_hash = |word: &[u8]| word.len() > 32 && word[1..].iter().all(u8::is_ascii_hexdigit);
    let mut words = line.split(u8::is_ascii_whitespace);
    let has_comment = words.any(|word| word.starts_with(b"#") && !is_hash(word));
    has_comment.then_some("A comment cannot follow a value: put it on a line of its own")
}
