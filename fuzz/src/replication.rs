//! The snapshot that a source sends: in pieces of any size it is received unchanged, and what
//! follows it stays in the input.

use bytes::BytesMut;
use holdfast::replicaof::bounds::Bounds;

const MARK: &str = "0123456789abcdef0123456789abcdef01234567";
const CHANGES: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// The first byte chooses the form, the second the length of the pieces.
pub fn run(data: &[u8]) {
    let [form, step, snapshot @ ..] = data else { return };
    let _ = Bounds::announced(&String::from_utf8_lossy(snapshot));
    let has_length = form % 2 == 0;
    let (line, after) = match has_length {
        true => (format!("${}", snapshot.len()), CHANGES),
        false => (format!("$EOF:{MARK}"), MARK.as_bytes()),
    };
    let mut bounds = Bounds::announced(&line).expect("a valid line");
    let sent = [snapshot, after].concat();
    // A source chooses its mark at random, so the mark does not occur earlier.
    let first_mark = sent.windows(MARK.len()).position(|bytes| bytes == MARK.as_bytes());
    if !has_length && first_mark != Some(snapshot.len()) {
        return;
    }
    let (mut input, mut received) = (BytesMut::new(), Vec::new());
    for piece in sent.chunks(usize::from(*step) + 1) {
        input.extend_from_slice(piece);
        if !bounds.is_complete() {
            received.extend_from_slice(&bounds.take(&mut input));
        }
    }
    assert!(bounds.is_complete() && received == snapshot, "{line}: {received:?}");
    assert_eq!(bounds.received(), snapshot.len() as u64);
    assert_eq!(&input[..], if has_length { CHANGES } else { b"" });
}
