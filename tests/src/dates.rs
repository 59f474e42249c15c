//! What must hold when the wall clock of a server is corrected, on one server and in a cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::client::Client;
use crate::process::Process;
use crate::program;
use crate::wait::{wait_until, wait_until_within};

/// By how much the machines of these tests start wrong, in either direction.
pub const TWO_HOURS_S: i64 = 7200;
/// The lifetime of what [`write_deadlines`] writes, and of the keys of [`assert_right`].
const TTL_MS: i64 = 1_800_000;
/// The most time that a test on a busy machine takes.
const TEST_MS: i64 = 600_000;
/// A date may be off by this much, because reading it takes time.
const SLACK_MS: i64 = 3000;

/// The machine's real date.
///
/// # Panics
/// Before 1970.
#[must_use]
pub fn real_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a date").as_millis() as i64
}

/// Whether the date that `read` returns is the real one.
fn is_real(read: impl FnOnce() -> i64) -> bool {
    let before_ms = real_ms();
    let date_ms = read();
    (before_ms - SLACK_MS..real_ms() + SLACK_MS).contains(&date_ms)
}

fn time_ms(client: &mut Client) -> i64 {
    let seconds: i64 = client.line("TIME").texts()[0].parse().expect("seconds");
    seconds * 1000
}

/// Waits until TIME is right, for the minute that a correction may take.
pub fn wait_until_right(client: &mut Client) {
    wait_until_within(Duration::from_secs(60), "TIME is right", || is_real(|| time_ms(client)));
}

/// Stores each kind of deadline, and lets one key expire.
///
/// # Panics
/// If a write is refused.
pub fn write_deadlines(client: &mut Client) {
    for line in [
        "SET gone v PX 1".to_owned(),
        format!("SET key v PX {TTL_MS}"),
        format!("HSETEX hash PX {TTL_MS} FIELDS 1 f v"),
        "SADD set m".to_owned(),
        format!("SPEXPIRE set {TTL_MS} MEMBERS 1 m"),
        format!("XADD delayed DELAY {TTL_MS} * f v"),
        format!("LOCK.ACQUIRE lock first {TTL_MS}"),
    ] {
        assert!(!client.line(&line).is_any_error(), "{line}");
    }
    wait_until("the key has expired", || client.line("EXISTS gone").int() == 0);
}

/// Asserts that no deadline of [`write_deadlines`] has moved.
///
/// # Panics
/// If one has.
#[track_caller]
pub fn assert_deadlines_stay(client: &mut Client) {
    let left_ms = [
        client.line("PTTL key").int(),
        client.line("HPTTL hash FIELDS 1 f").elements()[0].int(),
        client.line("SPTTL set MEMBERS 1 m").elements()[0].int(),
        client.line("PTTL lock").int(),
    ];
    assert!(
        left_ms.iter().all(|ms| (TTL_MS - TEST_MS..=TTL_MS + SLACK_MS).contains(ms)),
        "{left_ms:?}"
    );
    assert_eq!(client.line("EXISTS gone").int(), 0);
    assert!(client.line("XRANGE delayed - +").elements().is_empty());
}

/// Asserts that dates are the real ones, at keys whose names begin with `prefix`.
///
/// # Panics
/// If one is not.
#[track_caller]
pub fn assert_right(client: &mut Client, prefix: &str) {
    assert!(is_real(|| time_ms(client)), "TIME");
    let date_ms = real_ms() + TTL_MS;
    assert!(client.line(&format!("SET {prefix}session v PXAT {date_ms}")).is_ok());
    assert_eq!(client.line(&format!("PEXPIRETIME {prefix}session")).int(), date_ms);
    assert!(is_real(|| date_ms - client.line(&format!("PTTL {prefix}session")).int()), "PTTL");
    let id_ms = || {
        let id = client.line(&format!("XADD {prefix}stream * f v")).text();
        id.split('-').next().and_then(|ms| ms.parse().ok()).expect("an id")
    };
    assert!(is_real(id_ms), "the id of a stream entry");
}

/// Sends FLUSHALL to a server that writes a backup to `url`. Returns the moment before it, once the backup has that.
///
/// # Panics
/// If the server's log does not give it, or it is not `ahead_s` ahead of the real date.
#[must_use]
pub fn flush_and_wait_for_backup(
    server: &Process,
    client: &mut Client,
    url: &str,
    ahead_s: i64,
) -> String {
    const ADVICE: &str = "restore with --until ";
    // A moment is a whole millisecond, so the flush must not share one with the writes before it.
    std::thread::sleep(std::time::Duration::from_millis(2));
    assert!(client.line("FLUSHALL").is_ok());
    server.wait_logged(ADVICE);
    let log = server.log();
    let advice = log.split_once(ADVICE).expect("the advice").1;
    let until = advice.split_whitespace().next().expect("a moment").to_owned();
    let mut date = std::process::Command::new("date");
    let seconds = date.args(["-d", &until, "+%s"]).output().expect("the program date").stdout;
    let seconds: i64 = String::from_utf8_lossy(&seconds).trim().parse().expect("seconds");
    assert!(((seconds - ahead_s) * 1000 - real_ms()).abs() < TEST_MS, "{until}");
    wait_until("the backup has the flush", || {
        let listed = program::run(&["--list-backups", url]).stdout;
        String::from_utf8_lossy(&listed).contains(&format!("--until {until}"))
    });
    until
}
