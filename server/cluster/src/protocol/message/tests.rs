//! Every message is read as it was written, and nothing else is.

use holdfast_engine::CommandError;
use holdfast_engine::context::Touch;
use holdfast_engine::effects::Wait;
use holdfast_engine::host::LockHolder;
use holdfast_engine::transaction::Replies;

use super::*;

fn own() -> Own {
    let version = "0.1.0".to_owned();
    Own { version, sync_us: (100, 2000), disk_free: 1 << 40, receives: (3, 9) }
}

fn requests() -> Vec<Request> {
    let text = |text: &'static [u8]| Bytes::from_static(text);
    vec![
        Request::Submit(Ticket { number: 7, term: 3 }, text(b"items")),
        Request::SubmitTurn(Ticket { number: u64::MAX, term: 1 }, text(b"")),
        Request::ReadAt,
        Request::Park(Park {
            db: DbIndex(3),
            addr: "127.0.0.1:5".to_owned(),
            args: vec![b"blpop".to_vec(), Vec::new(), b"0".to_vec()],
        }),
        Request::Parked(None),
        Request::Parked(Some(PaddedWait(Wait {
            timeout_ms: None,
            retry_at: Some(ClockMillis(-5)),
        }))),
        Request::Acked(77),
        Request::Members(3, own()),
        Request::Standing,
        Request::Run(vec![b"raft.node".to_vec(), b"remove".to_vec()]),
        Request::Publish(
            31,
            vec![Publication {
                audience: Audience::Shard,
                channel: text(b"c"),
                payload: text(b""),
            }],
        ),
        Request::from(Listeners::Channels(Audience::Channel, None)),
        Request::from(Listeners::Channels(Audience::Shard, Some(text(b"a*")))),
        Request::from(Listeners::Counts(Audience::Channel, vec![text(b"a"), text(b"b")])),
        Request::from(Listeners::Patterns),
        Request::Holders(vec![(2, 7), (3, 0)]),
    ]
}

fn answers() -> Vec<Response> {
    let refusals = [
        Refusal::NotLeader,
        Refusal::NoQuorum,
        Refusal::Unknown,
        Refusal::TooLarge,
        Refusal::Failed("disk".to_owned()),
        Refusal::Paused,
    ];
    let mut answers: Vec<Response> = refusals.into_iter().map(Response::Refused).collect();
    let error = Reply::error(CommandError::new("ERR no".to_owned()));
    answers.extend([
        Response::Done(
            9,
            vec![
                Outcome::Reply { reply: Reply::Ok, hits: 1, misses: 2, took_us: 3 },
                Outcome::Wait(Wait::for_key(Some(5))),
                Outcome::Transaction(None),
                Outcome::Transaction(Some((
                    Replies { replies: vec![Reply::Nil, error], hits: 5, misses: 6 },
                    4,
                ))),
            ],
        ),
        Response::ReadAt(4, ClockMillis(1_700_000_000_000)),
        Response::Placed,
        Response::Turn,
        Response::Acked(8, 2),
        Response::Members(vec![Report {
            id: 2,
            silent_ms: 1500,
            lag: Lag { entries: 4, bytes: 900 },
            own: own(),
        }]),
        Response::Reply(Reply::bulk(b"x")),
        Response::Counts(vec![1, u64::MAX]),
        Response::Names(vec![Bytes::from_static(b"a"), Bytes::new()]),
        Response::Holders(
            2,
            9,
            vec![HeldLock {
                db: DbIndex(1),
                key: Bytes::from_static(b"k"),
                token: 5,
                is_shared: true,
                holder: LockHolder {
                    addr: "10.0.0.1:1".to_owned(),
                    name: b"n".to_vec(),
                    since: ClockMillis(4),
                },
            }],
        ),
    ]);
    answers
}

#[test]
fn messages_are_read_as_written() {
    for request in requests() {
        let mut bytes = Vec::new();
        request.put(&mut bytes);
        assert_eq!(Request::read(&bytes.into()), Ok(request));
    }
    for answer in answers() {
        let mut bytes = Vec::new();
        answer.put(&mut bytes);
        assert_eq!(Response::read(&bytes), Ok(answer));
    }
}

#[test]
fn a_cut_or_longer_message_is_an_error_and_no_panic() {
    for request in requests() {
        let mut bytes = Vec::new();
        request.put(&mut bytes);
        let takes_all = match request {
            Request::Submit(..) | Request::SubmitTurn(..) => Some(size_of::<Ticket>()),
            _ => None,
        };
        for len in 0..bytes.len() {
            let cut = Request::read(&Bytes::copy_from_slice(&bytes[..len]));
            assert!(
                cut.is_err() || takes_all.is_some_and(|head| len > head),
                "{request:?} cut at {len}"
            );
        }
        bytes.push(0);
        assert!(Request::read(&bytes.into()).is_err() || takes_all.is_some(), "{request:?}");
    }
    for answer in answers() {
        let mut bytes = Vec::new();
        answer.put(&mut bytes);
        for len in 0..bytes.len() {
            assert!(Response::read(&bytes[..len]).is_err(), "{answer:?} cut at {len}");
        }
        bytes.push(0);
        assert!(Response::read(&bytes).is_err(), "{answer:?}");
    }
}

/// Members of one version of the protocol exchange exactly these bytes.
#[test]
fn the_format_is_frozen() {
    let mut bytes = Vec::new();
    for request in requests() {
        request.put(&mut bytes);
        if request == Request::ReadAt {
            // The sum also covers the request 3, which only protocol 1 had.
            bytes.extend(b"\x03items");
        }
    }
    for answer in answers() {
        answer.put(&mut bytes);
    }
    assert_eq!(crc(&bytes), 485_512_188);
}

#[test]
fn a_batch_of_a_sequence_is_frozen() {
    let (ticket, items) = (Ticket { number: 7, term: 3 }, Bytes::from_static(b"items"));
    let request =
        Request::SubmitNext(SequencedBatch { ticket, connection: 9, first: 5, answered: 4 }, items);
    let mut bytes = Vec::new();
    request.put(&mut bytes);
    let numbers = [7u64, 3, 9, 5 | 4 << 32].map(u64::to_le_bytes).concat();
    assert_eq!(bytes, [&[26], &numbers[..], b"items"].concat());
    assert!(
        (0..=numbers.len())
            .all(|len| Request::read(&Bytes::copy_from_slice(&bytes[..len])).is_err())
    );
    assert_eq!(Request::read(&bytes.into()), Ok(request));
}

fn crc(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes)
}

#[test]
fn the_bytes_of_a_delegated_command_are_frozen() {
    let delegate = Delegate {
        ticket: 7,
        term: 3,
        node: 2,
        tracking_id: Some(9),
        user: Bytes::from_static(b"u"),
        db: DbIndex(1),
        touch: Touch::Counts,
        args: vec![Bytes::from_static(b"a")],
    };
    let whole = "1b 0700000000000000 0300000000000000 0200000000000000 01 0900000000000000 \
                 01000000 75 0100 01 01000000 01000000 61";
    for (request, frozen) in [
        (Request::Delegate(Box::new(delegate)), whole),
        (Request::Resume(7), "1c 0700000000000000"),
    ] {
        let mut out = Vec::new();
        request.put(&mut out);
        let hex: String = out.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, frozen.replace(' ', ""));
        let bytes = Bytes::from(out);
        assert!((0..bytes.len()).all(|len| Request::read(&bytes.slice(..len)).is_err()));
        assert_eq!(Request::read(&bytes), Ok(request));
    }
}
