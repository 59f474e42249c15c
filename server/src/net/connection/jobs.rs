//! Decides when the jobs that a client has popped under `redeliver-keys` count as delivered.
//!
//! A reply counts as sent once the client's machine has acknowledged it. That the socket has taken it is not enough,
//! because this node may be cut off, or lose its power. [`decide`] is pure, and the rest gathers its input.
//!
//! A client that has given up answers a reply with a reset. So does one like Jedis that has read it and closes at once,
//! before its machine has sent the delayed acknowledgement. To tell them apart, the last byte of a late reply has a
//! packet of its own: TCP acknowledges two packets at the latest when they are read. Other replies stay whole, because
//! a relay without `TCP_NODELAY` holds that byte for 40 ms, which would slow a busy worker down.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use holdfast_cluster::{Delivery, DeliveryEnd};
use holdfast_engine::command::Args;
use holdfast_engine::job_keys::is_of_celery;
use holdfast_resp::Output;
use tokio::time::{Instant, Sleep, sleep};

use crate::net::Stream;

/// Celery records a task on another connection, and a busy machine or a CPU limit can hold it up first. A node that stops
/// waits this long too.
const RECORDING_TIME: Duration = Duration::from_secs(1);
/// After a partition that is too short to count as a cut, TCP delivers a pop and the close behind it within this time.
pub(super) const RETRANSMISSION_MAX: Duration = Duration::from_secs(5);
/// Unless there is a fault, a machine acknowledges what it gets within this time.
pub(super) const ACKNOWLEDGEMENT_TIME: Duration = Duration::from_secs(1);
/// No event announces an acknowledgement, so the socket is asked this often for a late one.
const ACKNOWLEDGEMENT_POLL: Duration = Duration::from_millis(50);

/// How far a reply has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transfer {
    /// A part of it is still in the output.
    Unsent,
    /// The socket has all of it.
    Unacknowledged,
    /// The client's machine has all but its last packet, or the client has had no time to give up. That packet is not
    /// overdue. The jobs came to this node so long ago.
    AllButLastPacket(Duration),
    /// The client's machine has all of it. It was written so long ago.
    Acknowledged(Duration),
    /// The same, and the client has since sent a command, which has no reply yet. It may be the one that records the job.
    Followed(Duration),
}

/// Whether a worker can record its job at the other members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Members {
    /// It uses none of them. If their failure returned its job, a worker that closes after each pop would get that job
    /// again and again.
    Unused,
    Answering,
    /// One is silent, or was so a moment ago.
    Silent,
}

/// What the client has just done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sign {
    Silence,
    Command,
    /// It has done nothing, and this node wants to end the connection.
    Dismissal,
    /// It has closed its sending side, and may still read.
    Close,
    /// Nothing more can reach it.
    Reset,
    /// It has done nothing. This node's own machine has dropped the connection.
    Abort,
}

/// Returns `None` while the delivery goes on.
fn decide(transfer: Transfer, sign: Sign, members: Members, pop: Pop) -> Option<DeliveryEnd> {
    let closed = match (pop, members) {
        // A proxy acknowledges the reply even if its client has left, and its close may come only after that.
        (Pop::Interrupted, _) if matches!(sign, Sign::Close | Sign::Reset) => DeliveryEnd::Failed,
        (_, Members::Unused) => DeliveryEnd::Presumed,
        _ => DeliveryEnd::Closed,
    };
    match (transfer, sign) {
        // The connection on which a worker records its job has probably gone too.
        (_, Sign::Abort) => Some(DeliveryEnd::Failed),
        // A connection that many threads share may never have all its replies.
        (Transfer::Followed(age), Sign::Command) if age >= RECORDING_TIME => {
            Some(DeliveryEnd::Confirmed)
        }
        (Transfer::Followed(_), Sign::Silence) | (_, Sign::Command) => None,
        (Transfer::Acknowledged(age), Sign::Silence | Sign::Dismissal) if age < RECORDING_TIME => {
            None
        }
        (Transfer::Acknowledged(_), Sign::Silence) if members == Members::Silent => None,
        (Transfer::Acknowledged(_), Sign::Silence) => Some(DeliveryEnd::Presumed),
        (Transfer::Acknowledged(_) | Transfer::Followed(_), _) => Some(closed),
        // Clients such as Jedis close with a reset, which takes the place of their last acknowledgement.
        (Transfer::AllButLastPacket(age), Sign::Reset) if age < ACKNOWLEDGEMENT_TIME => {
            Some(closed)
        }
        (_, Sign::Reset) => Some(DeliveryEnd::Failed),
        _ => None,
    }
}

/// What it means if a client closes without the reply to its pop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pop {
    /// It has wanted the reply of a blocking pop, which has come at once.
    Awaited,
    /// It may have given up, because it has waited for the reply, or the network may have held the pop back.
    Late,
    /// It may have given up during a recent outage of this node, which has held its close back.
    Interrupted,
    /// It has not wanted the reply, as when it trims a list.
    Prompt,
}

impl Pop {
    fn may_be_given_up(self) -> bool {
        matches!(self, Self::Late | Self::Interrupted)
    }

    /// The same for a pop that has had to wait for its job.
    pub(super) fn after_waiting(self) -> Self {
        if self.may_be_given_up() { self } else { Self::Late }
    }
}

/// Jobs on their way to a worker.
pub(super) struct WorkerDelivery {
    delivery: Delivery,
    may_record_elsewhere: bool,
    pop: Pop,
    /// The [`Output::sent_len`] at the start of the reply.
    start: u64,
}

impl WorkerDelivery {
    /// `args` are those of the pop, whose reply is the next one in `output`.
    pub(super) fn new(delivery: Delivery, args: Args<'_>, pop: Pop, output: &Output) -> Self {
        let start = output.sent_len() + output.len() as u64;
        Self { delivery, may_record_elsewhere: is_of_celery(args), pop, start }
    }
}

struct JobReply {
    delivery: Delivery,
    may_record_elsewhere: bool,
    pop: Pop,
    /// The [`Output::sent_len`] at its start, and at its end.
    start: u64,
    end: u64,
    written_at: Option<Instant>,
}

/// The deliveries of one connection, oldest first. Those that are dropped with it have failed.
#[derive(Default)]
pub(super) struct JobReplies {
    replies: VecDeque<JobReply>,
    timer: Option<Pin<Box<Sleep>>>,
    has_client_closed: bool,
    /// How much of the output the client had when it last sent something.
    followed_len: u64,
}

impl JobReplies {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    /// Adds the delivery of the reply with which the output ends.
    pub(super) fn push(&mut self, delivery: WorkerDelivery, output: &Output) {
        let WorkerDelivery { delivery, may_record_elsewhere, pop, start } = delivery;
        let end = output.sent_len() + output.len() as u64;
        self.replies.push_back(JobReply {
            delivery,
            may_record_elsewhere,
            pop,
            start,
            end,
            written_at: None,
        });
    }

    /// How much of the output the next write may take.
    #[inline]
    pub(super) fn writable_len(&self, output: &Output) -> usize {
        let mut unsent =
            self.replies.iter().rev().take_while(|reply| reply.end > output.sent_len());
        let has_jobs = unsent.any(|reply| reply.pop.may_be_given_up());
        if has_jobs && output.len() > 1 { output.len() - 1 } else { output.len() }
    }

    /// Ends the deliveries that time has decided, and has the task woken for the others. Call it after each write.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, stream: &Stream, output: &Output) {
        self.note_written(output);
        while let Some(oldest) = self.replies.front() {
            let timer = self.timer.get_or_insert_with(|| {
                let left =
                    oldest.written_at.and_then(|at| RECORDING_TIME.checked_sub(at.elapsed()));
                Box::pin(sleep(left.unwrap_or(ACKNOWLEDGEMENT_POLL)))
            });
            if timer.as_mut().poll(context).is_pending() {
                return;
            }
            self.timer = None;
            self.review(Sign::Silence, stream, output);
        }
    }

    fn note_written(&mut self, output: &Output) {
        let known = self.replies.partition_point(|reply| reply.written_at.is_some());
        for reply in
            self.replies.range_mut(known..).take_while(|reply| reply.end <= output.sent_len())
        {
            reply.written_at = Some(Instant::now());
        }
    }

    /// Ends the deliveries of prompt pops whose replies have not reached a client that has closed in good order.
    pub(super) fn end_unwanted(&mut self, stream: &Stream, output: &Output) {
        let acknowledged = output.sent_len().saturating_sub(stream.unacknowledged_len());
        for reply in std::mem::take(&mut self.replies) {
            if reply.pop == Pop::Prompt && reply.end > acknowledged {
                // Even a short wait can be another member's fault, and the jobs then go back.
                reply.delivery.end(DeliveryEnd::Closed);
            } else {
                self.replies.push_back(reply);
            }
        }
    }

    /// For a connection that writes no more.
    pub(super) fn fail_unsent(&mut self, output: &Output) {
        self.replies.retain(|reply| reply.end <= output.sent_len());
    }

    /// Ends the deliveries after which the client has sent a command, now that the fate of that is known.
    pub(super) fn end_followed(&mut self, end: DeliveryEnd) {
        let count = self.replies.partition_point(|reply| reply.end <= self.followed_len);
        self.replies.drain(..count).for_each(|reply| reply.delivery.end(end));
        if self.replies.is_empty() {
            *self = Self::default();
        }
    }

    /// Ends the deliveries that this sign decides.
    pub(super) fn review(&mut self, mut sign: Sign, stream: &Stream, output: &Output) {
        self.note_written(output);
        // Otherwise a node that stops would wait for a dead machine until `shutdown-timeout`.
        if let Some(JobReply { delivery, .. }) = self.replies.front()
            && delivery.age() >= ACKNOWLEDGEMENT_TIME
            && delivery.is_node_stopping()
            && stream.is_unanswered_for(ACKNOWLEDGEMENT_TIME)
        {
            stream.abort();
            sign = Sign::Reset;
        }
        self.has_client_closed |= sign == Sign::Close;
        let unacknowledged_len = stream.unacknowledged_len();
        let acknowledged = output.sent_len().saturating_sub(unacknowledged_len);
        // If a long reply has waited for room, its last byte has joined the packet before it.
        let lacks_last_packet = |reply: &JobReply| {
            !reply.pop.may_be_given_up()
                || unacknowledged_len <= stream.lone_byte_len()
                || acknowledged > reply.start && unacknowledged_len <= stream.packet_len()
        };
        let followed_len = self.followed_len;
        if sign == Sign::Command {
            self.followed_len = followed_len.max(acknowledged);
        }
        while let Some(reply) = self.replies.pop_front() {
            let transfer = match reply.written_at {
                None => Transfer::Unsent,
                Some(at) if reply.end <= followed_len => Transfer::Followed(at.elapsed()),
                Some(at) if reply.end <= acknowledged => Transfer::Acknowledged(at.elapsed()),
                Some(_)
                    if lacks_last_packet(&reply)
                        && !self.has_client_closed
                        && !stream.is_resending() =>
                {
                    Transfer::AllButLastPacket(reply.delivery.age())
                }
                Some(_) => Transfer::Unacknowledged,
            };
            let members = if !reply.may_record_elsewhere {
                Members::Unused
            } else if sign == Sign::Silence && reply.delivery.may_be_held_up() {
                Members::Silent
            } else {
                Members::Answering
            };
            match decide(transfer, sign, members, reply.pop) {
                Some(end) => reply.delivery.end(end),
                None => return self.replies.push_front(reply),
            }
        }
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use DeliveryEnd::*;
    use Transfer::*;

    use super::*;

    #[test]
    fn a_job_is_delivered_once_its_client_has_it_and_could_record_it() {
        let ms = Duration::from_millis;
        // The ends are for silence, a command, a dismissal, a close and a reset.
        let table = [
            (Unsent, [None, None, None, None, Some(Failed)]),
            (Unacknowledged, [None, None, None, None, Some(Failed)]),
            (AllButLastPacket(ms(999)), [None, None, None, None, Some(Closed)]),
            (AllButLastPacket(ms(1000)), [None, None, None, None, Some(Failed)]),
            (Acknowledged(ms(999)), [None, None, None, Some(Closed), Some(Closed)]),
            (
                Acknowledged(ms(1000)),
                [Some(Presumed), None, Some(Closed), Some(Closed), Some(Closed)],
            ),
            (Followed(ms(999)), [None, None, Some(Closed), Some(Closed), Some(Closed)]),
            (Followed(ms(1000)), [None, Some(Confirmed), Some(Closed), Some(Closed), Some(Closed)]),
        ];
        for (transfer, mut expected) in table {
            let signs = [Sign::Silence, Sign::Command, Sign::Dismissal, Sign::Close, Sign::Reset];
            let ends = |members| signs.map(|sign| decide(transfer, sign, members, Pop::Awaited));
            assert_eq!(ends(Members::Answering), expected, "{transfer:?}");
            // After an outage, no end of the connection proves that the client has its job.
            let [.., close, reset] =
                signs.map(|sign| decide(transfer, sign, Members::Unused, Pop::Interrupted));
            assert_eq!([close, reset], [expected[3].and(Some(Failed)), Some(Failed)]);
            let presumed =
                expected.map(|end| if end == Some(Closed) { Some(Presumed) } else { end });
            assert_eq!(ends(Members::Unused), presumed, "{transfer:?}");
            // While a member is silent, time alone confirms nothing.
            expected[0] = None;
            assert_eq!(ends(Members::Silent), expected, "{transfer:?}");
            assert_eq!(
                decide(transfer, Sign::Abort, Members::Answering, Pop::Awaited),
                Some(Failed),
                "{transfer:?}"
            );
        }
    }
}
