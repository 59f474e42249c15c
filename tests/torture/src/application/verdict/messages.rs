//! A subscriber gets each publisher's acknowledged messages once and in order, or is disconnected.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Verdict;
use super::excuses::Excuses;
use crate::application::history::{Call, History, Subscription, Verb};
use crate::application::incidents::Span;

/// A SUBSCRIBE must be in force this long after it was sent, even if its confirmation takes longer.
const SUBSCRIBE_MAX: Duration = Duration::from_secs(1);

pub(super) fn judge(history: &History, excuses: &Excuses<'_>, verdict: &mut Verdict) {
    let mut published = BTreeMap::<&str, BTreeMap<&str, Vec<&Call>>>::new();
    let is_published = |call: &&Call| call.verb == Verb::Publish && call.answered().is_some();
    for call in history.calls.iter().filter(is_published) {
        published.entry(&call.list).or_default().entry(&call.client).or_default().push(call);
    }
    for subscription in &history.subscriptions {
        verdict.counts.add("work: messages heard", subscription.heard.len());
        let publishers = published.get(subscription.channel.as_str());
        for messages in publishers.into_iter().flat_map(BTreeMap::values) {
            judge_publisher(subscription, messages, excuses, verdict);
        }
    }
}

fn judge_publisher(
    subscription: &Subscription,
    messages: &[&Call],
    excuses: &Excuses<'_>,
    verdict: &mut Verdict,
) {
    let Subscription { node, requested, confirmed, unsubscribed, .. } = *subscription;
    let begin = confirmed.min(requested + SUBSCRIBE_MAX);
    let due = &messages[messages.partition_point(|message| message.began <= begin)..];
    let places: BTreeMap<&str, usize> = due.iter().map(|it| it.id.as_str()).zip(0..).collect();
    let describe = |message: &Call| format!("{message}\n      at {subscription}");
    // A fault can delay a SUBSCRIBE or the last messages, but never makes a gap after the confirmation.
    let miss = |message: &Call, delayed: Option<Span>, verdict: &mut Verdict| match delayed
        .and_then(|span| excuses.for_delay(node, span))
    {
        Some(excuse) => verdict.excuse("message missed", excuse),
        None => verdict.reject("message missed", message.began, &describe(message)),
    };
    let mut next = 0;
    for &place in subscription.heard.iter().filter_map(|id| places.get(id.as_str())) {
        if place < next {
            return verdict.reject("message out of turn", due[place].began, &describe(due[place]));
        }
        for message in &due[next..place] {
            let delayed = Span { from: requested, to: message.began };
            miss(message, (message.began <= confirmed).then_some(delayed), verdict);
        }
        next = place + 1;
    }
    if let Some(end) = unsubscribed {
        for message in due[next..].iter().filter(|message| message.answered() < Some(end)) {
            miss(message, Some(Span { from: requested, to: end }), verdict);
        }
    }
}
