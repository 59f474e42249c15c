//! A model of programs across groups. Two of them each change one key in each of two groups, in opposite
//! order, and take their locks as they go.
//!
//! A group is the state machine of its log, so a crash or an election does not change it. The first driver
//! of a program may crash at any step. A second one may take over at any time, also while the first goes
//! on, so any step may arrive twice and late.

use stateright::{Model, Property};

pub(crate) const ONCE: &str = "a step takes effect once";
pub(crate) const WHOLE: &str = "a reader of unlocked keys sees each program whole or not at all";
pub(crate) const ENDS: &str = "every program ends, and no key stays locked";

/// A part of the protocol that can be left out, and what happens then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Omission {
    /// A program runs although it is not the first of the queue.
    Turns,
    /// A group does not keep the result of a step.
    KeptResults,
    /// A group forgets that it has released a program.
    Fence,
    /// A group may release a program that is still in the queue.
    LateRelease,
    /// Nobody takes a program over.
    Adoption,
    /// The first driver may cancel a program that was taken over.
    GuardedCancel,
}

/// The parameters of the model.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Programs {
    pub(crate) omission: Option<Omission>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Driver {
    #[default]
    Waiting,
    /// It has the results of so many steps.
    Running(usize),
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Group {
    /// The program that has locked its key, and has a kept result.
    holder: Option<usize>,
    /// Steps of programs below this one are refused.
    ended: usize,
    effects: [u8; 2],
}

/// Both programs are in the queue from the beginning, in the order of their numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct State {
    is_over: [bool; 2],
    drivers: [[Driver; 2]; 2],
    groups: [Group; 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// The first or the second driver makes its next move.
    Drive(usize),
    Crash,
    Cancel,
    /// This group releases the program.
    Release(usize),
}

impl Programs {
    fn has(self, part: Omission) -> bool {
        self.omission != Some(part)
    }

    /// Applies a step in a group. `None` if it must wait, `false` if the program is over.
    fn step(self, group: &mut Group, program: usize) -> Option<bool> {
        if self.has(Omission::Turns) {
            group.holder.take_if(|holder| *holder < program);
            group.ended = group.ended.max(program);
        }
        if program < group.ended && self.has(Omission::Fence) {
            return Some(false);
        }
        match group.holder.replace(program) {
            Some(other) if other != program => return None,
            Some(_) if self.has(Omission::KeptResults) => {}
            _ => group.effects[program] += 1,
        }
        Some(true)
    }

    fn drive(self, state: &mut State, program: usize, nth: usize) -> Option<Driver> {
        let is_first = program == 0 || state.is_over[0] || !self.has(Omission::Turns);
        Some(match state.drivers[program][nth] {
            Driver::Waiting if nth > 0 && !self.has(Omission::Adoption) => return None,
            Driver::Waiting if is_first && !state.is_over[program] => Driver::Running(0),
            Driver::Running(2) => {
                state.is_over[program] = true;
                Driver::Gone
            }
            Driver::Running(done) => {
                match self.step(&mut state.groups[(program + done) % 2], program)? {
                    true => Driver::Running(done + 1),
                    false => Driver::Gone,
                }
            }
            Driver::Waiting | Driver::Gone => return None,
        })
    }
}

impl Model for Programs {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Self::Action>) {
        use Step::{Cancel, Crash, Drive, Release};
        for step in [Drive(0), Drive(1), Crash, Cancel, Release(0), Release(1)] {
            actions.extend([(0, step), (1, step)]);
        }
    }

    fn next_state(&self, last: &State, (program, step): Self::Action) -> Option<State> {
        let (mut state, [first, second]) = (*last, last.drivers[program]);
        match step {
            Step::Drive(nth) => {
                state.drivers[program][nth] = self.drive(&mut state, program, nth)?
            }
            Step::Crash => state.drivers[program][0] = Driver::Gone,
            Step::Cancel if matches!(first, Driver::Waiting | Driver::Running(0)) => {
                state.is_over[program] |=
                    second == Driver::Waiting || !self.has(Omission::GuardedCancel);
                state.drivers[program][0] = Driver::Gone;
            }
            Step::Release(group) if last.is_over[program] || !self.has(Omission::LateRelease) => {
                state.groups[group].holder.take_if(|holder| *holder == program)?;
                state.groups[group].ended = last.groups[group].ended.max(program + 1);
            }
            Step::Cancel | Step::Release(_) => {}
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONCE, |_, state: &State| {
                state.groups.iter().flat_map(|group| group.effects).all(|count| count <= 1)
            }),
            Property::always(WHOLE, |_, State { groups: [a, b], .. }: &State| {
                a.holder.or(b.holder).is_some() || a.effects == b.effects
            }),
            Property::always(ENDS, |model: &Self, state: &State| {
                state.is_over == [true; 2] && state.groups.iter().all(|of| of.holder.is_none())
                    || !model.next_states(state).is_empty()
            }),
            Property::sometimes("both programs run", |_, state: &State| {
                state.groups.iter().all(|group| group.effects == [1; 2])
            }),
        ]
    }
}
