//! Entries are read as they were written, and members pass on nothing else than proposals.

use bytes::Bytes;
use holdfast_engine::context::Touch;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::transaction::Watch;

use super::*;

const HEADER: Header = Header {
    protocol: 1,
    stamp: ClockMillis(1_234),
    lag_ms: None,
    seed: 99,
    instruction_limit: 1_000_000,
};
const SENDER: Sender = Sender { node: 3, client: 1 << 40, reads_tracked: true };

fn sample() -> Bytes {
    let mut items = Items::default();
    let long = vec![b'x'; 300];
    items.command(DbIndex(3), Touch::No, &[b"set", b"k", &long]);
    let watch = Watch { db: DbIndex(1), key: b"w".to_vec(), version: 77 };
    let steps: &[StepArgs<'_>] = &[(DbIndex(0), &[b"incr", b"a"]), (DbIndex(2), &[b"del", b"b"])];
    items.transaction(DbIndex(0), Touch::Counts, steps, &[watch]);
    items.script_load(b"return 1");
    items.script_flush();
    items.new_member();
    items.bind(Some(b"alice ~a:* +get".to_vec()));
    items.sent_by(Some(SENDER));
    items.once((DbIndex(0), Touch::Counts), b"u", (b"me", 9), &[b"incr", b"n"]);
    items.note(Seen { must_queue: true, is_full: true });
    items.settings(&[b"hll-sparse-max-bytes", b"9"]);
    items.user(&[b"alice"]);
    items.skip(77);
    encode(HEADER, [&items].into_iter())
}

#[test]
fn proposals_are_read_as_written() {
    let bytes = sample();
    let (header, mut decoder) = Decoder::new(&bytes).expect("a header");
    assert_eq!(header, HEADER);
    assert_eq!(decoder.next(), Ok(Some(Proposal::Command)));
    assert_eq!((decoder.db, decoder.touch), (DbIndex(3), Touch::No));
    assert_eq!(decoder.args[..2], [&b"set"[..], b"k"]);
    assert_eq!(decoder.args[2].len(), 300);
    let Ok(Some(Proposal::Transaction { steps, watches })) = decoder.next() else { panic!() };
    assert_eq!(steps[1], (DbIndex(2), vec![&b"del"[..], b"b"]));
    assert_eq!(watches[0].version, 77);
    assert_eq!(decoder.next(), Ok(Some(Proposal::ScriptLoad(b"return 1"))));
    assert_eq!(decoder.next(), Ok(Some(Proposal::ScriptFlush)));
    assert_eq!(decoder.next(), Ok(Some(Proposal::NewMember)));
    assert_eq!((decoder.seen, decoder.rules), (Seen::default(), None));
    assert_eq!(decoder.sender, None);
    assert_eq!(decoder.next(), Ok(Some(Proposal::Once((b"u\0me", 9)))));
    assert_eq!(decoder.rules, Some(&b"alice ~a:* +get"[..]));
    assert_eq!(decoder.sender, Some(SENDER));
    assert_eq!(decoder.seen, Seen { must_queue: true, is_full: true });
    assert_eq!(decoder.touch, Touch::Counts);
    assert_eq!(decoder.args[..], [&b"incr"[..], b"n"]);
    assert_eq!(decoder.next(), Ok(Some(Proposal::Settings)));
    assert_eq!(decoder.args[..], [&b"hll-sparse-max-bytes"[..], b"9"]);
    assert_eq!(decoder.next(), Ok(Some(Proposal::User)));
    assert_eq!(decoder.args[..], [&b"alice"[..]]);
    assert_eq!(decoder.next(), Ok(Some(Proposal::Skip(77))));
    assert_eq!(decoder.next(), Ok(None));
}

#[test]
fn a_cut_batch_never_panics_and_never_yields_more() {
    let bytes = sample();
    for len in 0..bytes.len() {
        let Ok((_, mut decoder)) = Decoder::new(&bytes[..len]) else { continue };
        let mut items = 0;
        while let Ok(Some(_)) = decoder.next() {
            items += 1;
        }
        assert!(items < 9, "cut at {len}");
    }
}

/// Logs on disk contain exactly these bytes.
#[test]
fn the_format_is_frozen() {
    let mut items = Items::default();
    items.command(DbIndex(1), Touch::Counts, &[b"del", b"k"]);
    let bytes = encode(HEADER, [&items].into_iter());
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        hex,
        "01d204000000000000630000000000000040420f0000000000000100000203\
         64656c016b"
    );
}

#[test]
fn the_lag_follows_the_header() {
    let header = Header { protocol: 2, lag_ms: Some(0x0102), ..HEADER };
    let without = encode(HEADER, [].into_iter());
    let bytes = encode(header, [].into_iter());
    assert_eq!(bytes[without.len()..], [12, 2, 1]);
    let (read, mut decoder) = Decoder::new(&bytes).expect("a header");
    assert_eq!((read, decoder.next()), (header, Ok(None)));
}
