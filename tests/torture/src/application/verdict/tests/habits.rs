//! The rules for clients that leave, import, read or subscribe in waves, and those of a calm day.

use super::*;

const DROPPED: &str = "VIOLATION: dropped";
const MISSED: &str = "VIOLATION: message missed";

#[test]
fn what_a_client_has_sent_runs_unless_a_fault_keeps_its_node_from_serving() {
    let left = "10 v@1 open 1; 10 v@1 write ledger a closed; 10 v@1 sent; 10 v@1 close own; 10 v@1 unanswered";
    assert_eq!(Run::calm().judge(left, "ledger a"), "");
    assert_eq!(Run::calm().judge(&left.replace("10 v@1 sent;", ""), "ledger"), "");
    let long = || Run::outage(9.9..13.0);
    let table = [
        (Run::calm(), DROPPED),
        (long(), DROPPED),
        (long().stopped(2, 9.9..13.0), DROPPED),
        (long().hindered(9.9..13.0), "excused: dropped, its node could not serve (fault)"),
        (Run::outage(9.9..11.5).with(2, Trouble::Dying, 9.9..10.0), DROPPED),
        (Run::calm().stopped(1, 10.1..10.2), "excused: dropped, its node died (planned stop)"),
        (Run::calm().stopped(1, 8.0..9.0), DROPPED),
        (Run::calm().stopped(1, 14.0..15.0), DROPPED),
        (Run::calm().hindered(9.0..12.0), DROPPED),
    ];
    for (row, (run, expected)) in table.iter().enumerate() {
        assert_eq!(run.judge(left, "ledger"), *expected, "row {row}");
    }
    let filled = |free| format!("9 operator memory full; {free} operator memory free; {left}");
    assert!(Run::calm().judge(&filled(11.0), "ledger").ends_with("(full memory)"));
    assert_eq!(Run::calm().judge(&filled(9.5), "ledger"), DROPPED);
}

#[test]
fn a_crash_of_another_node_excuses_only_a_slow_script_that_it_has_met() {
    let script = "10 v@1 open 1; 10 v@1 write ledger a slow-script; 10 v@1 sent; 11.2 v@1 close peer; 11.2 v@1 unanswered";
    let crash = |from| Run::calm().with(2, Trouble::Dying, from..from + 0.1);
    let excused = "excused: dropped, its leader died while it ran for long (fault)";
    assert_eq!(crash(10.8).judge(script, "ledger"), excused);
    assert_eq!(crash(10.8).judge(&script.replace("slow-script", "plain"), "ledger"), DROPPED);
    assert_eq!(crash(10.1).judge(&script.replace("11.2", "10.4"), "ledger"), DROPPED);
    assert_eq!(crash(12.0).judge(script, "ledger"), DROPPED);
    assert_eq!(Run::calm().stopped(2, 10.8..10.9).judge(script, "ledger"), DROPPED);
}

#[test]
fn a_cut_excuses_only_the_next_call_of_a_connection_that_it_has_met() {
    let run = Run::calm().with(1, Trouble::Severed, 3.0..5.0);
    let dropped = "10 v@1 write ledger a plain; 10 v@1 sent; 10 v@1 close peer; 10 v@1 unanswered";
    for (before, is_excused) in [
        ("2 v@1 open 1", true),
        ("2 v@1 dial; 9 v@1 open 1", true),
        ("8 v@1 dial; 9 v@1 open 1", false),
        ("2 v@1 open 1; 8 v@1 read ledger; 8 v@1 ok 0", false),
    ] {
        let verdict = run.judge(&format!("{before}; {dropped}"), "ledger");
        assert_eq!(verdict.contains("excused: dropped"), is_excused, "{before}: {verdict}");
    }
}

#[test]
fn a_node_that_drops_a_command_resets_the_connection() {
    let run = Run::outage(9.9..13.0).hindered(9.9..13.0);
    let early = "10 v@1 open 1; 10 v@1 write ledger a half-closed; 10 v@1 sent; 12 v@1 close early; 12 v@1 unanswered";
    assert_eq!(run.judge(early, "ledger"), "VIOLATION: dropped without a reset");
    for reports in [early.replace("early", "peer"), early.replace("@1", "@proxy")] {
        assert!(run.judge(&reports, "ledger").starts_with("excused: dropped"));
    }
}

#[test]
fn a_client_that_gives_up_and_sends_again_gets_both_copies() {
    let twice = "10 i@1 open 1; 10 i@1 write ledger a plain; 10 i@1 sent; 11 i@1 close own; 11 i@1 open 1; 11 i@1 sent; 11.5 i@1 ok";
    for (ledger, expected) in
        [("ledger a", DROPPED), ("ledger a a", ""), ("ledger a a a", REPEATED)]
    {
        assert_eq!(Run::calm().judge(twice, ledger), expected, "{ledger}");
    }
}

#[test]
fn an_import_arrives_once_in_order_and_in_full() {
    const OUT_OF_TURN: &str = "VIOLATION: import out of turn";
    let first = "1 i@1 open 1; 1 i@1 import 1-10 pipelined; 2 i@1 ok";
    let both =
        format!("{first}; 10 i@1 import 11-20 without-replies; 10 i@1 sent; 10 i@1 close own");
    let table = [
        ("imported 1-20", "", ""),
        ("imported 1-4 11-20 5-10", "", ""),
        ("imported 1-15", DROPPED, "excused: dropped, its node died (planned stop)"),
        ("imported 1-9 11-20", LOST, LOST),
        ("imported 1-20 20-20", OUT_OF_TURN, OUT_OF_TURN),
        ("imported 1-10 16-20 11-15", OUT_OF_TURN, OUT_OF_TURN),
    ];
    for (imported, in_calm, at_a_stop) in table {
        assert_eq!(Run::calm().judge(&both, imported), in_calm, "{imported}");
        assert_eq!(Run::calm().stopped(1, 10.0..10.1).judge(&both, imported), at_a_stop);
    }
}

#[test]
fn a_read_sees_what_others_knew_before_it_began() {
    const STALE: &str = "VIOLATION: stale read";
    let known = "1 w@1 open 1; 1 r@2 open 2; 1 o@3 open 3; 2 w@1 write ledger a plain; 3 w@1 ok 7; 5 o@3 read ledger; 6 o@3 ok 9";
    for (began, length, expected) in [(2.5, 6, ""), (4.0, 6, STALE), (4.0, 7, ""), (7.0, 8, STALE)]
    {
        let reports = format!("{known}; {began} r@2 read ledger; 8 r@2 ok {length}");
        assert_eq!(Run::calm().judge(&reports, "ledger a"), expected, "{length} at {began}");
    }
}

#[test]
fn a_subscription_is_in_force_after_a_second_and_until_its_end() {
    let wave = |first: f64, heard: &str| {
        let published =
            format!("{first} p@1 publish c a; {first} p@1 ok; 16 p@1 publish c b; 16 p@1 ok");
        let subscribed = "1 p@1 open 1; 1 s@2 open 2; 10 s@2 subscribe c; 15 s@2 subscribed c";
        format!("{subscribed}; {published}; {heard} 30 s@2 unsubscribed c")
    };
    let both = "16 s@2 heard c a; 16 s@2 heard c b;";
    let last = "16 s@2 heard c b;";
    let delayed = "excused: message missed, its subscriber's node was late (fault)";
    let table = [
        (wave(12.0, both), "", ""),
        (wave(10.5, last), "", ""),
        (wave(12.0, last), MISSED, delayed),
        (wave(15.5, last), MISSED, MISSED),
        (wave(12.0, "16 s@2 heard c a;"), MISSED, delayed),
    ];
    for (reports, in_calm, under_a_fault) in table {
        assert_eq!(Run::calm().stopped(1, 9.0..20.0).judge(&reports, ""), in_calm, "{reports}");
        assert_eq!(Run::calm().hindered(9.0..20.0).judge(&reports, ""), under_a_fault, "{reports}");
    }
}

#[test]
fn on_a_calm_day_only_the_clients_of_a_stopped_node_meet_what_they_would_in_redis() {
    let table = [
        ("1 c@1 open 1; 10 c@1 close peer", "excused: disconnect"),
        ("1 c@1 open 1; 30 c@1 close peer", "excused: disconnect"),
        ("20 c@1 open 1; 30 c@1 close peer", "VIOLATION: disconnect"),
        ("1 c@2 open 2; 10 c@2 close peer", "VIOLATION: disconnect"),
        ("1 c@2 open 2; 10 c@2 close early", "VIOLATION: disconnect"),
        ("1 c@2 open 2; 10 c@2 close timeout", "VIOLATION: disconnect"),
        ("10 c@1 unreachable 1 refused", "excused: no connection"),
        ("10 c@proxy unreachable proxy reset", "excused: no connection"),
        ("20 c@proxy unreachable proxy reset", "VIOLATION: no connection"),
        ("10 c@2 unreachable 2 refused", "VIOLATION: no connection"),
        ("12 c@1 open 1; 12 c@1 read ledger; 12 c@1 error LOADING", "excused: error"),
        ("12 c@1 open 1; 12 c@1 read ledger; 12 c@1 error CLUSTERDOWN", "VIOLATION: error"),
        ("12 c@2 open 2; 12 c@2 refused LOADING", "VIOLATION: error"),
    ];
    let run = || Run::calm().stopped(1, 10.0..11.0);
    for (reports, expected) in table {
        assert_eq!(run().judge_mishaps(reports).split(',').next(), Some(expected), "{reports}");
    }
    let own_close = "1 c@2 open 2; 10 c@2 close own";
    assert_eq!(run().dropped(1, 11.0).judge_mishaps(own_close), "");
    assert_eq!(run().dropped(2, 11.0).judge_mishaps(own_close), "VIOLATION: failed health checks");
}

#[test]
fn on_a_calm_day_a_library_meets_an_error_only_around_a_stop() {
    let judge = |run: Run, mode| run.judge_jobs_in(mode, Library::Rq, "10 error reset");
    assert_eq!(judge(Run::calm(), Mode::Faults), "");
    assert_eq!(judge(Run::outage(9.0..12.0), Mode::Calm), "VIOLATION: error in RQ");
    assert!(judge(Run::calm().stopped(1, 9.5..9.6), Mode::Calm).ends_with("(planned stop)"));
}

#[test]
fn a_busy_client_gets_a_reply_soon_after_its_link_has_healed() {
    const NO_REPLY: &str = "VIOLATION: no reply";
    let cut = || Run::calm().with(1, Trouble::Severed, 10.0..18.0);
    // Each row has a run, when the client begins to wait, a time that is soon enough, and one that is not.
    let table = [
        (Run::calm(), 10, 13, 16),
        (Run::calm().hindered(10.0..40.0), 10, 13, 16),
        (Run::calm().with(2, Trouble::Severed, 10.0..18.0), 10, 13, 16),
        (Run::outage(10.0..40.0).hindered(10.0..40.0), 10, 43, 46),
        (cut(), 10, 29, 32),
        (cut(), 19, 29, 32),
        (cut(), 50, 53, 56),
        // TCP's next try can meet another fault, but a later one excuses nothing.
        (cut().with(1, Trouble::Severed, 22.0..24.0), 10, 41, 44),
        (cut().with(1, Trouble::Lossy, 22.0..24.0), 10, 41, 44),
        (cut().with(1, Trouble::Severed, 35.0..45.0), 10, 29, 50),
    ];
    for (row, (run, began, soon, late)) in table.iter().enumerate() {
        let waiting = format!("1 b@1 open 1; {began} b@1 await");
        assert_eq!(run.judge(&waiting, ""), NO_REPLY, "row {row}");
        for end in ["ok", "error OOM", "close peer"] {
            assert_eq!(run.judge(&format!("{waiting}; {soon} b@1 {end}"), ""), "", "row {row}");
            assert_eq!(
                run.judge(&format!("{waiting}; {late} b@1 {end}"), ""),
                NO_REPLY,
                "row {row}"
            );
        }
    }
}

#[test]
fn nothing_excuses_a_nil_from_exec_for_a_key_that_nobody_else_knows() {
    let created = "1 c@1 open 1; 9 n@proxy churned 150; 10 c@1 created";
    let aborted = format!("{created}; 11 c@1 aborted k");
    for run in [Run::calm(), Run::calm().stopped(1, 10.0..12.0), Run::calm().stopped(2, 10.0..12.0)]
    {
        assert_eq!(run.judge(created, ""), "");
        assert_eq!(run.judge(&aborted, ""), "VIOLATION: EXEC failed without a conflict");
    }
}
