//! How the models of a cluster are searched.

use std::fmt::Debug;
use std::hash::Hash;
use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use crate::tests::DEADLINE;

/// Visits every state and asserts that all properties hold.
pub(crate) fn assert_holds<M>(name: &str, model: M)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    let began = Instant::now();
    let checker = model.checker().threads(2).timeout(DEADLINE).spawn_dfs().join();
    let states = checker.unique_state_count();
    println!("{name}: holds in {states} states, {:.1} s", began.elapsed().as_secs_f64());
    assert!(checker.is_done() && began.elapsed() < DEADLINE, "{name}: the walk did not end");
    checker.assert_properties();
}

/// Finds a short path to a state that violates this property, and prints it. With one thread the
/// search is the same on every run, also in a model that has no bound once a part is left out.
pub(crate) fn assert_refuted<M>(name: &str, model: M, property: &'static str)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    let found = HasDiscoveries::AnyOf([property].into());
    let checker = model.checker().timeout(DEADLINE).finish_when(found);
    let checker = checker.spawn_bfs().join();
    println!("{name}: refuted after {} states", checker.unique_state_count());
    let path = checker.discovery(property);
    let path = path.unwrap_or_else(|| panic!("{name}: {property}, although a part is left out"));
    println!("  not so: {property}");
    for action in path.into_actions() {
        println!("    {action:?}");
    }
}
