//! Tests of how requests are written and their replies are read.

use super::*;
use crate::base::{Owner, Ttl};

fn claim(keys: &[&'static str]) -> Claim {
    let keys = keys.iter().map(|key| Bytes::from_static(key.as_bytes())).collect();
    Claim::new(keys, Owner::random().unwrap(), 1)
}

fn request(verb: Verb, keys: &[&'static str]) -> Request {
    Request {
        verb,
        subject: Subject::Lock(Arc::new(claim(keys))),
        node: 0,
        deadline: Instant::now() + Duration::from_secs(60),
        outcomes: None,
        permit: None,
    }
}

fn ttl() -> Ttl {
    Ttl::new(Duration::from_secs(5)).unwrap()
}

#[test]
fn one_key_is_taken_by_set_and_several_by_script() {
    let mut out = BytesMut::new();
    let one = request(Verb::Acquire(ttl()), &["k"]);
    one.write(&mut out, Form::Digest, Dialect::Plain, "");
    let owner = one.subject.claim().unwrap().owner.as_str();
    let expected = format!(
        "*6\r\n$3\r\nSET\r\n$1\r\nk\r\n$22\r\n{owner}\r\n$2\r\nNX\r\n$2\r\nPX\r\n$4\r\n5000\r\n"
    );
    assert_eq!(out, expected);

    out.clear();
    request(Verb::Acquire(ttl()), &["a", "b"]).write(&mut out, Form::Digest, Dialect::Plain, "");
    assert!(out.starts_with(b"*7\r\n$7\r\nEVALSHA\r\n$40\r\n"));
}

fn read(request: &Request, reply: &Reply) -> Outcome {
    request.read(reply, Dialect::Plain)
}

#[test]
fn holdfast_gets_its_own_lock_commands() {
    let mut out = BytesMut::new();
    let mut one = request(Verb::Acquire(ttl()), &["k"]);
    let mut permits = claim(&["k"]);
    permits.mode = Mode::Permits { count: 2, limit: 5 };
    one.subject = Subject::Lock(Arc::new(permits));
    one.write(&mut out, Form::Digest, Dialect::Native, "");
    let text = String::from_utf8_lossy(&out).replace("\r\n", " ");
    assert!(text.starts_with("*8 $12 LOCK.ACQUIRE $1 k $22 "), "{text}");
    assert!(text.ends_with(" $4 5000 $7 PERMITS $1 2 $5 LIMIT $1 5 "), "{text}");
    assert!(one.unsupported(Dialect::Native, None).is_none());
    assert!(one.unsupported(Dialect::Plain, None).is_some());

    out.clear();
    let fence = request(Verb::Fence { ttl: ttl(), token: 7 }, &["k"]);
    fence.write(&mut out, Form::Digest, Dialect::Native, "");
    assert!(
        out.starts_with(b"*6\r\n$10\r\nLOCK.RENEW\r\n") && out.ends_with(b"FENCE\r\n$1\r\n7\r\n")
    );
}

#[test]
fn holdfasts_replies_are_read() {
    let native = |request: &Request, reply: &Reply| request.read(reply, Dialect::Native);
    let acquire = request(Verb::Acquire(ttl()), &["k"]);
    let list = Reply::List(vec![Reply::Int(7), Reply::Int(5000)]);
    let map = Reply::List(vec![
        Reply::Text("token".into()),
        Reply::Int(7),
        Reply::Text("pttl".into()),
        Reply::Int(5000),
    ]);
    assert_eq!(native(&acquire, &list), Ok(Answer::Granted(7)));
    assert_eq!(native(&acquire, &map), Ok(Answer::Granted(7)));
    assert_eq!(native(&acquire, &Reply::Nil), Ok(Answer::Foreign));

    let extend = request(Verb::Extend(ttl()), &["k"]);
    assert_eq!(native(&extend, &Reply::Int(7)), Ok(Answer::Done));
    assert_eq!(native(&extend, &Reply::Nil), Ok(Answer::Missing));
    let wrong_type = Reply::Error("WRONGTYPE Operation against a key".into());
    assert_eq!(native(&extend, &wrong_type), Ok(Answer::Foreign));
    extend.state().unwrap().mark_stray_extend(Ttl::new(Duration::from_secs(1)).unwrap());
    assert!(native(&extend, &Reply::Int(7)).is_err(), "the stray one would cut it short");
}

#[test]
fn replies_are_read_by_what_was_asked() {
    let acquire = request(Verb::Acquire(ttl()), &["k"]);
    assert_eq!(read(&acquire, &Reply::Text("OK".into())), Ok(Answer::Done));
    assert_eq!(read(&acquire, &Reply::Nil), Ok(Answer::Foreign));
    assert_eq!(
        read(&acquire, &Reply::Error("QUARANTINE 1500 restarted".into())),
        Ok(Answer::Quarantined(Duration::from_millis(1500)))
    );
    assert_eq!(
        read(&acquire, &Reply::Error("READONLY You can't write".into())),
        Err(Cause::Refused("READONLY You can't write".into()))
    );
    assert!(matches!(read(&acquire, &Reply::List(vec![])), Err(Cause::Protocol(_))));

    let extend = request(Verb::Extend(ttl()), &["k"]);
    assert_eq!(read(&extend, &Reply::Int(-1)), Ok(Answer::Foreign));
    assert_eq!(read(&extend, &Reply::Int(0)), Ok(Answer::Missing));
    assert_eq!(read(&extend, &Reply::Int(1)), Ok(Answer::Done));
}

#[test]
fn an_abandoned_claim_is_only_ever_released() {
    let acquire = request(Verb::Acquire(ttl()), &["k"]);
    assert!(acquire.is_live());
    acquire.subject.tracker().unwrap().abandon();
    assert!(!acquire.is_live());

    let not_after = BootInstant::now().after(Duration::from_secs(60));
    let release =
        Request { subject: acquire.subject, ..request(Verb::Release { not_after }, &["k"]) };
    assert!(!release.is_live(), "nothing was ever sent, so nothing is to be released");
    release.state().unwrap().mark_sent();
    assert!(release.is_live());
}
