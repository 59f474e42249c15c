//! What a run does to its nodes on purpose, and which troubles follow from each such cause.

use super::incidents::Trouble;
use super::{APPLICATION_HOST, NODES};
use crate::conditions::{Conditions, Life};

/// The one cause that is no fault.
pub(super) const PLANNED_STOP: &str = "planned stop";

/// An injected fault, or a stop that an operator has planned.
#[derive(Clone, Debug)]
pub(super) struct Cause {
    pub(super) name: &'static str,
    /// Each with its node.
    pub(super) troubles: Vec<(usize, Trouble)>,
}

impl Cause {
    /// `conditions` are those of this fault only, and include the application's host.
    pub(super) fn fault(name: &'static str, conditions: &Conditions) -> Self {
        // Any node may lead, so a fault that delays one can delay all. Wrong clocks delay nothing.
        let mut delaying = conditions.clone();
        for node in &mut delaying.nodes {
            node.wall_offset_s = 0;
            node.wall_ppm = 0;
            node.monotonic_ppm = 0;
        }
        let hinders = delaying != Conditions::healthy(conditions.nodes.len());
        let mut troubles = Vec::new();
        for node in 0..NODES {
            let life = conditions.nodes[node].life;
            let links = [
                conditions.links[node][APPLICATION_HOST],
                conditions.links[APPLICATION_HOST][node],
            ];
            let is_severed = !conditions.is_linked(node, APPLICATION_HOST);
            let is_healthy = conditions.nodes[node].works()
                && (0..NODES).any(|other| other != node && conditions.is_linked(node, other));
            let possible = [
                (Trouble::Dying, life >= Life::Terminated),
                (Trouble::Paused, life == Life::Paused),
                (Trouble::Severed, is_severed),
                (Trouble::SeveredWhileHealthy, is_severed && is_healthy),
                (Trouble::Lossy, links.iter().any(|link| link.loss_percent > 0 && !link.is_cut())),
                (Trouble::Hindered, hinders),
            ];
            troubles.extend(possible.iter().filter(|it| it.1).map(|(trouble, _)| (node, *trouble)));
        }
        Self { name, troubles }
    }

    /// The clients of the other nodes must not notice it, even if this node leads.
    pub(super) fn planned_stop(node: usize) -> Self {
        let troubles = vec![(node, Trouble::Dying), (node, Trouble::Hindered)];
        Self { name: PLANNED_STOP, troubles }
    }
}

#[cfg(test)]
mod tests {
    use super::Trouble::{Dying, Hindered, Lossy, Paused, Severed, SeveredWhileHealthy};
    use super::*;

    #[test]
    fn a_fault_excuses_only_what_it_can_cause() {
        type Row = (fn(&mut Conditions), &'static [Trouble], &'static [Trouble]);
        let table: [Row; 9] = [
            (|all| all.nodes[0].life = Life::Killed, &[Dying, Hindered], &[Hindered]),
            (|all| all.nodes[0].life = Life::Paused, &[Paused, Hindered], &[Hindered]),
            (|all| all.isolate(0), &[Severed, Hindered], &[Hindered]),
            (
                |all| all.cut(|from, to| (from, to) == (0, NODES)),
                &[Severed, SeveredWhileHealthy, Hindered],
                &[Hindered],
            ),
            (|all| all.cut(|from, to| (from, to) == (0, 1)), &[Hindered], &[Hindered]),
            (|all| all.links[0][NODES].loss_percent = 5, &[Lossy, Hindered], &[Hindered]),
            (|all| all.nodes[0].is_stalled = true, &[Hindered], &[Hindered]),
            (|all| all.nodes[0].wall_offset_s = 60, &[], &[]),
            (|all| all.nodes[0].monotonic_ppm = 9_000, &[], &[]),
        ];
        for (row, (inflict, at_target, elsewhere)) in table.into_iter().enumerate() {
            let mut conditions = Conditions::healthy(NODES + 1);
            inflict(&mut conditions);
            let cause = Cause::fault("a fault", &conditions);
            let at = |node| -> Vec<Trouble> {
                cause.troubles.iter().filter(|it| it.0 == node).map(|it| it.1).collect()
            };
            assert_eq!((&at(0)[..], &at(2)[..]), (at_target, elsewhere), "row {row}");
        }
    }
}
