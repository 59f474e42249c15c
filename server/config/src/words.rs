//! The text and the words of files that operators edit.

pub use holdfast_engine::words::{quoted, split};

/// The text of a file, without the byte order mark that some editors put before UTF-8. Other bytes
/// need not be UTF-8, because passwords and patterns are binary.
///
/// # Errors
/// Names the first line with a NUL or a CR inside. Otherwise a first comment could hide the whole
/// file, and with it the password.
pub fn text_of(content: &[u8]) -> Result<&[u8], String> {
    let text = content.strip_prefix("\u{feff}".as_bytes()).unwrap_or(content);
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        if line.trim_ascii().iter().any(|byte| matches!(byte, 0 | b'\r')) {
            return Err(format!(
                "line {number} contains a NUL or a CR: save the file as UTF-8, not UTF-16, with LF or \
                 CRLF line ends"
            ));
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
