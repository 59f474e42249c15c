//! The order of a client's commands, as a table.

use super::Action::*;
use super::Prerequisite::*;
use super::*;
use crate::member::classify::Kind::*;

const READ: Option<Way> = Some(Way::Run(Access::Read));
const STALE: Option<Way> = Some(Way::Run(Access::StaleRead));
const WRITE: Option<Way> = Some(Way::Run(Access::Write));
const PUBLISH: Option<Way> = Some(Way::Publish);

#[test]
fn each_command_gets_its_place() {
    let idle = State { overlaps: true, ..State::default() };
    let caught_up = State { has_caught_up: true, ..idle };
    let delivered = State { has_delivered_old_messages: true, ..idle };
    let publishing = State { batch: PUBLISH, ..idle };
    let reading = State { batch: READ, batch_has_items: true, ..idle };
    let writing = State { batch: WRITE, has_writes: true, ..reading };
    let late = State { has_late_message: true, ..writing };
    let serial = State { overlaps: false, ..writing };
    let pausing = State { has_pause: true, ..serial };
    let sent_read = State { has_in_flight: true, ..idle };
    let sent_write = State { has_writes: true, ..sent_read };

    let plain = Facts::default();
    let stale = Facts { may_be_stale: true, ..plain };
    let xread = Facts { blocks_as_read: true, ..plain };
    let dollar = Facts { needs_last_ids: true, ..plain };
    let multi = Facts { only_queues: true, ..plain };
    let ping = Facts { needs_only_session: true, ..plain };
    let no_script = Facts { lacks_script: true, ..plain };
    let leads = Facts { is_for_this_node: true, ..plain };
    let refused = Facts { is_refused: true, ..plain };
    let moved = Facts { is_moved: true, ..plain };
    let paused = Facts { is_paused: true, ..plain };
    let behind = Facts { catch_up: Some(OwnWrites), ..plain };
    let subscribe = Facts { catch_up: Some(OldMessages), ..plain };
    let pop = Facts { blocks_behind_confirmations: true, ..plain };

    for (name, state, kind, facts, action, batch) in [
        ("SET", idle, Write, plain, Join(Write), WRITE),
        ("GET", idle, Read, plain, Join(Read), READ),
        ("GET after SET", writing, Read, plain, Join(Read), WRITE),
        ("SET after GET", reading, Write, plain, Join(Write), WRITE),
        ("GET behind a sent SET", sent_write, Read, plain, Join(Read), READ),
        ("stale GET", idle, Read, stale, Join(Read), STALE),
        ("stale GET behind SET", sent_write, Read, stale, Join(Read), WRITE),
        ("stale GET after GET", reading, Read, stale, Drain, None),
        ("leader's read after GET", reading, ReadAtLeader, plain, Drain, None),
        ("XREAD BLOCK", idle, Write, xread, Join(Read), READ),
        ("XREAD BLOCK, no overlap", serial, Write, xread, Join(Write), WRITE),
        ("XREAD $ after PUBLISH", publishing, Write, dollar, LookUpLastIds, None),
        ("PUBLISH", idle, Publish, plain, Join(Publish), PUBLISH),
        ("PUBLISH after PUBLISH", publishing, Publish, plain, Join(Publish), PUBLISH),
        ("PUBLISH after SET", writing, Publish, plain, Join(Publish), WRITE),
        ("PUBLISH, no overlap", serial, Publish, plain, Drain, None),
        ("PUBLISH after a late one", late, Publish, plain, Drain, None),
        ("PUBLISH behind GET", sent_read, Publish, plain, Drain, None),
        ("SET after PUBLISH", publishing, Write, plain, Drain, None),
        ("MULTI", idle, Local, multi, RunHere, None),
        ("MULTI behind SET", sent_write, Local, multi, RunAndQueueReply, None),
        ("MULTI, no overlap", serial, Local, multi, RunAndQueueReply, None),
        ("EXEC after SET", writing, Exec, plain, Join(Exec), WRITE),
        ("PING after SET", writing, Local, ping, RunAndQueueReply, None),
        ("PING, no overlap", serial, Local, ping, Drain, None),
        ("INFO after SET", writing, Local, plain, Drain, None),
        ("WATCH", idle, Watch, plain, Wait(Versions), None),
        ("WATCH behind SET", sent_write, Watch, plain, Drain, None),
        ("SCRIPT EXISTS", idle, AfterBarrier, plain, Wait(Barrier), None),
        ("SCRIPT LOAD", idle, Script, plain, Join(Script), WRITE),
        ("SCRIPT LOAD after SET", writing, Script, plain, Drain, None),
        ("unknown script", idle, Write, no_script, Wait(Scripts), WRITE),
        ("unknown script after SET", writing, Write, no_script, Drain, WRITE),
        ("still unknown script", caught_up, Write, no_script, Join(Write), WRITE),
        ("RAFT.NODE at a follower", idle, OnLeader, plain, Wait(Leader), None),
        ("RAFT.NODE at the leader", idle, OnLeader, leads, RunHere, None),
        ("PING at a lagging node", idle, Local, behind, Wait(OwnWrites), None),
        ("PING after catching up", caught_up, Local, behind, RunHere, None),
        ("SUBSCRIBE", idle, Local, subscribe, Wait(OldMessages), None),
        ("SUBSCRIBE after SUBSCRIBE", delivered, Local, subscribe, RunHere, None),
        ("tracked PING after SUBSCRIBE", delivered, Local, behind, Wait(OwnWrites), None),
        ("BLPOP after SUBSCRIBE", idle, Write, pop, Wait(Confirmations), WRITE),
        ("BLPOP after SUBSCRIBE and SET", writing, Write, pop, Drain, WRITE),
        ("tracked GET", idle, Read, behind, Wait(OwnWrites), READ),
        ("tracked GET after GET", reading, Read, behind, Join(Read), READ),
        ("refused", idle, Write, refused, Refuse, WRITE),
        ("refused after SET", writing, Write, refused, Drain, WRITE),
        ("moved", idle, Write, moved, Redirect, WRITE),
        ("moved after SET", writing, Write, moved, Drain, WRITE),
        ("paused", idle, Write, paused, Wait(Unpause), WRITE),
        ("GET after SET in a pause", pausing, Read, plain, Drain, None),
    ] {
        assert_eq!(plan(&state, kind, &facts), Plan { action, batch }, "{name}");
    }
}

#[test]
fn an_error_keeps_its_place() {
    for (has_in_flight, overlaps, is_final, expected) in [
        (false, false, false, ErrorPlan::ReplyNow),
        (true, true, true, ErrorPlan::QueueReply),
        (true, true, false, ErrorPlan::Drain),
        (true, false, true, ErrorPlan::Drain),
    ] {
        let state = State { has_in_flight, overlaps, ..State::default() };
        assert_eq!(plan_error(&state, || is_final), expected, "{state:?}");
    }
}
