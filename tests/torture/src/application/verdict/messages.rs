//! A subscriber gets each publisher's acknowledged messages once and in order, or is disconnected.

use std::collections::BTreeMap;

use super::Verdict;
use crate::application::history::{Call, History, Verb};

pub(super) fn judge(history: &History, verdict: &mut Verdict) {
    let mut published = BTreeMap::<&str, Vec<&Call>>::new();
    let mut by_id = BTreeMap::new();
    for call in
        history.calls.iter().filter(|call| call.verb == Verb::Publish && call.answered().is_some())
    {
        published.entry(&call.client).or_default().push(call);
        by_id.insert(&call.id, call);
    }
    for subscription in &history.subscriptions {
        let span = subscription.span;
        verdict.counts.add("work: messages heard", subscription.heard.len());
        for (publisher, messages) in &published {
            let mut due = messages.iter().filter(|message| message.began > span.from);
            let heard = subscription.heard.iter().filter_map(|id| by_id.get(id));
            for heard in
                heard.filter(|message| message.client == *publisher && message.began > span.from)
            {
                let next = due.next();
                if next.is_none_or(|next| next.id != heard.id) {
                    let next = next.map_or_else(|| "nothing".to_owned(), ToString::to_string);
                    let details = format!(
                        "{} ({span}) heard {heard}\n      instead of {next}",
                        subscription.client
                    );
                    verdict.reject("message out of turn", heard.began, &details);
                    break;
                }
            }
        }
    }
}
