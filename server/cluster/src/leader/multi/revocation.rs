//! Refuses the revocation of a lease across groups, if it would delete a key that its user may not.
//!
//! Every member runs the steps of such a revocation, and each must get the same result, whatever its release. So the
//! leader of each group decides, before the first step is logged. That step changes nothing and reaches all groups of
//! the lease before any of them deletes a key, so a refusal leaves the lease whole.

use holdfast_engine::CommandError;
use holdfast_engine::handler::LeaseUse;
use holdfast_engine::time::DbIndex;

use crate::entry::action::Action;
use crate::entry::codec::Wire;
use crate::entry::multi::lease::LeaseStep;
use crate::entry::multi::program::{Move, Work};
use crate::host::Runner;
use crate::machine::run::Run;

/// Checks an encoded action with its commands.
///
/// # Errors
/// `NOPERM …` if it is the first step of a revocation, and the user may not delete a key of the lease in this group.
pub(crate) fn check(
    run: &Run<'_>,
    action: &[u8],
    commands: &[(DbIndex, Vec<&[u8]>)],
) -> Result<(), CommandError> {
    if run.rules.is_none() {
        return Ok(());
    }
    let Ok(
        Action::Lease { step: LeaseStep::Renew { id, .. }, .. }
        | Action::Program {
            step: Move::Step { work: Work::Lease { step: LeaseStep::Renew { id, .. } }, .. },
        },
    ) = Action::decoded(action)
    else {
        return Ok(());
    };
    // A revocation begins with such a step, which has its command or none.
    let mut rows = commands.iter().filter_map(|(_, args)| run.row_of(args));
    if rows.any(|row| row.lease == Some(LeaseUse::Renews)) {
        return Ok(());
    }
    let Some(lease) = run.node.engine().keyspace().locks().lease(id, run.now) else {
        return Ok(());
    };
    run.node.ask(Runner::EveryMember { rules: run.rules }, |host| {
        host.may_use_lease(LeaseUse::Revokes, &lease.keys)
    })
}
