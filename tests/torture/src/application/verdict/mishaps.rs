//! On a calm day no client meets an error or a disconnect, except what it would meet at a Redis that stops.

use std::time::Duration;

use super::Verdict;
use super::excuses::Excuses;
use crate::application::NODES;
use crate::application::history::{History, Symptom};
use crate::application::incidents::{Incidents, Span, Trouble};

/// Judges what has happened after `since`, when the cluster and the proxy had started.
pub(in crate::application) fn judge(
    history: &History,
    incidents: &Incidents,
    since: Duration,
    verdict: &mut Verdict,
) {
    let excuses = Excuses::new(&history.service, incidents);
    for mishap in history.mishaps.iter().filter(|mishap| mishap.span.to > since) {
        let what = match mishap.symptom {
            Symptom::Disconnect => "disconnect",
            Symptom::Unreachable => "no connection",
            Symptom::Loading | Symptom::Error => "error",
        };
        // A client that the proxy has not connected cannot tell which node it was meant for.
        let mut nodes = mishap.node.map_or(0..NODES, |node| node..node + 1);
        let excuse = nodes.find_map(|node| excuses.for_mishap(node, mishap.span));
        match excuse.filter(|_| mishap.symptom != Symptom::Error) {
            Some(excuse) => verdict.excuse(what, excuse),
            None => verdict.reject(what, mishap.span.to, &mishap.to_string()),
        }
    }
    for node in 0..NODES {
        let drops = incidents.of(node, Trouble::Dropped).map(|incident| incident.span);
        for Span { to, .. } in drops.filter(|span| span.from > since) {
            if excuses.for_mishap(node, Span::at(to)).is_none() {
                verdict.reject("failed health checks", to, &format!("of node {}", node + 1));
            }
        }
    }
}
