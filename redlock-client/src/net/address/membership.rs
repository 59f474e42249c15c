//! Remembers which Raft cluster a client's URLs lead to.
//!
//! Invariant: a client does not wander between clusters, each of which would grant the same lock.
//! It adopts another one only if that has replaced the first, as after a restore.

use std::sync::Mutex;

use crate::base::locked;
use crate::net::address::peers::ServerId;
use crate::net::address::route::Route;
use crate::net::denial::LinkError;

#[derive(Default)]
pub(crate) struct Membership(Mutex<State>);

#[derive(Default)]
struct State {
    cluster: Option<ServerId>,
    /// The routes that have led to that cluster.
    members: Vec<Route>,
    is_verified: bool,
    conflict: Option<LinkError>,
}

impl Membership {
    /// Whether the members have been compared, and none has contradicted that since.
    pub(crate) fn is_verified(&self) -> bool {
        locked(&self.0).is_verified
    }

    /// Why the latest comparison failed.
    pub(crate) fn conflict(&self) -> Option<String> {
        locked(&self.0).conflict.as_ref().map(LinkError::to_string)
    }

    /// Records that nobody answered, so that nothing is known about a conflict.
    pub(crate) fn forget_conflict(&self) {
        locked(&self.0).conflict = None;
    }

    /// Records that two routes lead to different clusters, and returns the error.
    pub(crate) fn reject(&self, one: &Route, other: &Route) -> LinkError {
        locked(&self.0).conflict.insert(mixed(one, other)).clone()
    }

    /// Adopts the `cluster` on which all that `answered` agree, out of the `named` routes.
    pub(crate) fn adopt(
        &self,
        cluster: ServerId,
        answered: Vec<Route>,
        named: &[Route],
    ) -> Result<(), LinkError> {
        let mut state = locked(&self.0);
        if state.is_foreign(cluster)
            && !answered.iter().any(|route| state.members.contains(route))
            && let Some(silent) = named.iter().find(|route| state.members.contains(route))
        {
            return Err(state.conflict.insert(mixed(silent, &answered[0])).clone());
        }
        state.cluster = Some(cluster);
        state.members = answered;
        state.is_verified = true;
        state.conflict = None;
        Ok(())
    }

    /// Refuses a member of another cluster. The next main connection then compares all again.
    pub(crate) fn admit(&self, route: &Route, cluster: ServerId) -> Result<(), LinkError> {
        let mut state = locked(&self.0);
        if state.is_foreign(cluster) {
            state.is_verified = false;
            return Err(mixed(&state.members[0], route).without_remedy());
        }
        if !state.members.contains(route) {
            state.members.push(route.clone());
        }
        state.cluster = Some(cluster);
        Ok(())
    }
}

impl State {
    fn is_foreign(&self, cluster: ServerId) -> bool {
        self.cluster.is_some_and(|own| own != cluster)
    }
}

fn mixed(one: &Route, other: &Route) -> LinkError {
    let why = format!("{one} and {other} belong to different clusters, which share no locks");
    LinkError::denial(&why, "name members of one cluster only")
}
