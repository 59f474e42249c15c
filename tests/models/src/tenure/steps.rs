//! The steps of Raft, of the nodes and of the clients: when each is possible, and what it does.

use stateright::{Model, Property};

use super::design::{Command, Design, Event, Omission};
use super::properties;
use super::state::{
    Admission, CommandId, Data, ENTRY_RECORDS, Entry, NODES, Node, Record, Replica, Replies, Reply,
    Request, Stage, State, Tenure, Term,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// The next term begins, and its leader has so many entries of the log.
    Elect {
        kept: usize,
    },
    /// The leader stops admitting batches.
    Close,
    HandOver,
    /// Raft appends the oldest records that one of its leader's tenures has in the outbox.
    Append {
        tenure: Term,
        records: usize,
    },
    /// Raft rejects the oldest record of the present term.
    Reject,
    Apply {
        node: usize,
    },
    Reload {
        node: usize,
    },
    TakeSnapshot {
        node: usize,
    },
    InstallSnapshot {
        node: usize,
    },
    /// The commands without a reply go to the leader of this term, who may be deposed.
    Send {
        client: usize,
        term: Term,
    },
    /// The next command of a request runs.
    Run {
        node: usize,
        client: usize,
    },
    /// A majority confirms the node's leadership, after the request has arrived.
    Confirm {
        node: usize,
        client: usize,
    },
    Answer {
        node: usize,
        client: usize,
    },
    LoseAnswer {
        client: usize,
    },
    /// The client's node takes the replies to a forwarded batch from the log.
    FindOut {
        client: usize,
    },
    /// The client's node has reached the leader's read index, and reads its own data.
    ReadAtFollower {
        client: usize,
    },
}

/// Why a tenure ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// An entry shows that no further record of the tenure can count.
    Entry,
    Snapshot,
}

/// The meaning of the log.
impl Design {
    /// The records of an entry that follows so many records; none if it is void.
    fn counting<'a>(&self, entry: &'a Entry, position: u8) -> &'a [Record] {
        let counts = entry.records.first().is_some_and(|first| {
            (first.tenure == entry.term || self.lacks(Omission::TermMark))
                && (first.number == position || self.lacks(Omission::FirstNumber))
        });
        if counts { &entry.records } else { &[] }
    }

    /// The records that count in these entries, which follow so many records.
    pub(super) fn replay<'a>(
        &'a self,
        entries: &'a [Entry],
        mut position: u8,
    ) -> impl Iterator<Item = &'a Record> {
        entries.iter().flat_map(move |entry| {
            let records = self.counting(entry, position);
            position += records.len() as u8;
            records
        })
    }

    /// The replies to a client's ticket in the entries that its node has applied one by one.
    pub(super) fn logged_replies(&self, state: &State, client: usize) -> Replies {
        let node = &state.nodes[self.home(client)];
        let unseen = self.replay(&state.log[..node.installed], 0).count() as u8;
        let ticket = Some(state.clients[client].term);
        self.replay(&state.log[node.installed..node.replica.applied], unseen)
            .filter(|record| usize::from(record.command.client) == client)
            .filter(|record| record.ticket == ticket)
            .flat_map(|record| record.replies.iter().copied())
            .collect()
    }

    fn is_change(&self, command: Command, data: &Data) -> bool {
        let kind = |id: &CommandId| self.batch(id.client.into())[usize::from(id.index)];
        let pops = data.iter().filter(|id| kind(id) == Command::Pop).count();
        command == Command::Push || command == Command::Pop && data.len() > 2 * pops
    }
}

/// Which steps are possible.
impl Design {
    fn raft_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let leader = &state.nodes[self.leader(state.term)];
        for tenure in 1..=state.term {
            let waiting = leader.outbox.iter().filter(|record| record.tenure == tenure).count();
            // An entry's records are consecutive, which those of a reordered outbox are not.
            let most = if self.lacks(Omission::EntryOrder) { 1 } else { ENTRY_RECORDS };
            let sizes = 1..=waiting.min(most);
            steps.extend(sizes.map(|records| Step::Append { tenure, records }));
            // To the log, a rejected last entry is the same as one that is never proposed.
            if tenure == state.term && waiting > 1 && self.allows(Event::Rejection) {
                steps.push(Step::Reject);
            }
        }
        if usize::from(state.term) == self.scenario.leaders.len() {
            return;
        }
        steps.extend((state.committed()..=state.log.len()).map(|kept| Step::Elect { kept }));
        let tenure = leader.tenure.filter(|tenure| tenure.term == state.term);
        match tenure.map(|tenure| tenure.admission) {
            Some(Admission::Open) if self.allows(Event::HandOver) => steps.push(Step::Close),
            Some(Admission::Closed) if self.is_drained(leader) || self.lacks(Omission::Drain) => {
                steps.push(Step::HandOver);
            }
            _ => {}
        }
    }

    fn is_drained(&self, node: &Node) -> bool {
        let is_running = |(client, request): (usize, &Option<Request>)| {
            request.is_some_and(|request| {
                !request.replies.is_empty() && !self.unrun(client, &request).is_empty()
            })
        };
        !node.is_ahead() && !node.requests.iter().enumerate().any(is_running)
    }

    fn unrun(&self, client: usize, request: &Request) -> &'static [Command] {
        &self.batch(client)[request.first + request.replies.len()..]
    }

    fn node_steps(&self, state: &State, node: usize, steps: &mut Vec<Step>) {
        let own = &state.nodes[node];
        if own.must_reload {
            steps.push(Step::Reload { node });
        } else if own.replica.applied < state.log.len() {
            steps.push(Step::Apply { node });
        }
        // One step, which stands for the time during which admission is closed.
        if self.allows(Event::Snapshot)
            && state.nodes.iter().all(|node| node.snapshot.applied == 0)
            && own.replica.applied > 0
            && (!own.is_ahead() || self.lacks(Omission::SettledSnapshot))
        {
            steps.push(Step::TakeSnapshot { node });
        }
        if state.nodes[1 - node].snapshot.applied > own.replica.applied
            && self.leader(state.term) != node
        {
            steps.push(Step::InstallSnapshot { node });
        }
        let Some(tenure) = own.tenure else { return };
        let leads = tenure.term == state.term
            || self.lacks(Omission::ConfirmedTerm) && self.leader(state.term) == node;
        for (client, request) in own.requests.iter().enumerate() {
            let Some(request) = request else { continue };
            if self.unrun(client, request).is_empty() {
                if self.released(client, request, own.replica.records) == request.replies.len() {
                    steps.push(Step::Answer { node, client });
                }
            } else if tenure.admission == Admission::Open || !request.replies.is_empty() {
                steps.push(Step::Run { node, client });
            }
            let commands = &self.batch(client)[request.first..];
            let may_need_it = commands.iter().any(|command| *command != Command::Push);
            if leads && may_need_it && !request.is_confirmed {
                steps.push(Step::Confirm { node, client });
            }
        }
    }

    /// How many of a request's replies may leave when so many records are committed. A committed
    /// record proves the leadership for the commands before it in its batch.
    fn released(&self, client: usize, request: &Request, committed: u8) -> usize {
        let is_settled = |reply: &&Reply| {
            let wait = if reply.is_change {
                Omission::ReplyAfterCommit
            } else {
                Omission::ReadAfterCommit
            };
            reply.needs <= committed || self.lacks(wait)
        };
        let is_proven = |reply: &Reply| {
            let is_write = self.batch(client)[usize::from(reply.command.index)] != Command::Read;
            reply.is_change
                || request.is_confirmed
                || is_write && self.lacks(Omission::ConfirmedRefusal)
        };
        let settled = request.replies.iter().take_while(is_settled).count();
        request.replies[..settled].iter().rposition(is_proven).map_or(0, |last| last + 1)
    }

    fn client_steps(&self, state: &State, client: usize, steps: &mut Vec<Step>) {
        let (own, home) = (&state.clients[client], &state.nodes[self.home(client)]);
        let applied_term = state.term_at(home.replica.applied);
        match own.stage {
            Stage::Idle | Stage::Ready => {
                let free = state.nodes.iter().filter(|node| node.requests[client].is_none());
                let terms = free.filter_map(|node| Some(node.tenure?.term));
                let terms = terms.filter(|term| *term >= own.term);
                steps.extend(terms.map(|term| Step::Send { client, term }));
                if self.batch(client)[own.answered] == Command::Read
                    && home.tenure.is_none()
                    && (!home.must_reload || self.lacks(Omission::ReloadBeforeReads))
                    && (home.replica.applied, applied_term) == (state.committed(), state.term)
                {
                    steps.push(Step::ReadAtFollower { client });
                }
            }
            Stage::Waiting => {
                if self.allows(Event::LostAnswer) && self.leader(own.term) != self.home(client) {
                    steps.push(Step::LoseAnswer { client });
                }
            }
            Stage::Lost => {
                if applied_term > own.term || self.lacks(Omission::LaterTerm) {
                    steps.push(Step::FindOut { client });
                }
            }
            Stage::Done | Stage::Unknown => {}
        }
    }
}

/// What the steps do.
impl Design {
    fn elect(state: &mut State, kept: usize) {
        state.term += 1;
        state.log.truncate(kept);
        state.log.push(Entry { term: state.term, ..Entry::default() });
    }

    fn open_tenure(&self, state: &mut State) {
        let (term, node) = (state.term, self.leader(state.term));
        let is_current = state.term_at(state.nodes[node].replica.applied) == term;
        let own = &mut state.nodes[node];
        if own.tenure.is_none()
            && !own.must_reload
            && (is_current || self.lacks(Omission::EarlierEntries))
            && (own.opened < term || self.lacks(Omission::OneTenurePerTerm))
        {
            own.tenure =
                Some(Tenure { term, ran: own.replica.records, admission: Admission::Open });
            own.opened = term;
        }
    }

    fn run(&self, own: &mut Node, node: usize, client: usize) {
        let (tenure, request) = (own.tenure.as_mut(), own.requests[client].as_mut());
        let (tenure, request) = (tenure.unwrap(), request.unwrap());
        let index = request.first + request.replies.len();
        let command = CommandId { client: client as u8, index: index as u8 };
        let (seen, number) = (own.replica.data, tenure.ran);
        let is_change = self.is_change(self.batch(client)[index], &seen);
        let logged = request.replies.iter().rposition(|reply| reply.is_change);
        tenure.ran += u8::from(is_change);
        request.replies.push(Reply { command, seen, is_change, needs: tenure.ran });
        if !is_change {
            return;
        }
        own.replica.data.push(command);
        let mut record = Record { command, tenure: tenure.term, number, ..Record::default() };
        if node != self.home(client) {
            record.ticket = Some(request.term);
            let unlogged = &request.replies[logged.map_or(0, |last| last + 1)..];
            record.replies = unlogged.iter().copied().collect();
        }
        own.outbox.push(record);
        if self.lacks(Omission::MessageAfterCommit) {
            own.delivered.push((command, tenure.term));
        }
    }

    fn apply(&self, state: &mut State, node: usize) {
        let Node { replica, tenure, .. } = &state.nodes[node];
        let entry = state.log[replica.applied];
        let records = self.counting(&entry, replica.records);
        if let Some(tenure) = tenure {
            let is_gap = records.is_empty()
                && entry.records.first().is_some_and(|first| {
                    first.tenure == tenure.term || self.lacks(Omission::OwnVoidOnly)
                });
            if entry.term > tenure.term || is_gap {
                self.end_tenure(state, node, End::Entry);
            }
        }
        let own = &mut state.nodes[node];
        own.replica.applied += 1;
        for record in records {
            let is_own = own.tenure.is_some_and(|tenure| tenure.term == record.tenure);
            own.replica.records += 1;
            if !is_own {
                own.replica.data.push(record.command);
            }
            if !(is_own && self.lacks(Omission::MessageAfterCommit)) {
                own.delivered.push((record.command, record.tenure));
            }
        }
    }

    fn end_tenure(&self, state: &mut State, node: usize, end: End) {
        let own = &mut state.nodes[node];
        own.must_reload = own.is_ahead() && !self.lacks(Omission::Reload);
        let (tenure, committed) = (own.tenure.take().unwrap(), own.replica.records);
        state.has_reload_after_hand_over |=
            own.must_reload && tenure.admission == Admission::HandedOver;
        for client in 0..self.scenario.clients.len() {
            let slot = &mut state.nodes[node].requests[client];
            let Some(mut request) = *slot else { continue };
            let is_under_way = request.replies.is_empty() && node != self.home(client);
            if is_under_way && self.lacks(Omission::TicketTerm) {
                continue;
            }
            *slot = None;
            request.is_confirmed |= self.lacks(Omission::ConfirmationAtEnd);
            let (released, rest) =
                request.replies.split_at(self.released(client, &request, committed));
            let is_unknown = end == End::Snapshot
                && rest.iter().any(|reply| reply.is_change)
                && !self.lacks(Omission::UnknownAtLeader);
            if Self::awaits(state, client, &request) {
                let otherwise = if is_unknown { Stage::Unknown } else { Stage::Ready };
                self.reply(state, client, released, otherwise);
            }
        }
    }

    fn reload(&self, own: &mut Node, log: &[Entry]) {
        let applied = own.replica.applied;
        own.replica = Replica { applied, ..own.snapshot };
        for record in self.replay(&log[own.snapshot.applied..applied], own.snapshot.records) {
            own.replica.records += 1;
            own.replica.data.push(record.command);
            if self.lacks(Omission::SilentReload) {
                own.delivered.push((record.command, record.tenure));
            }
        }
        own.must_reload = false;
    }

    fn install_snapshot(&self, state: &mut State, node: usize) {
        if state.nodes[node].tenure.is_some() {
            self.end_tenure(state, node, End::Snapshot);
        }
        let snapshot = state.nodes[1 - node].snapshot;
        let own = &mut state.nodes[node];
        (own.replica, own.snapshot, own.installed) = (snapshot, snapshot, snapshot.applied);
        own.must_reload = false;
    }

    fn find_out(&self, state: &mut State, client: usize) {
        let (own, installed) = (state.clients[client], state.nodes[self.home(client)].installed);
        let may_have_missed = installed > 0 && state.term_at(installed) >= own.term;
        if may_have_missed && !self.lacks(Omission::UnknownAtFollower) {
            return self.reply(state, client, &[], Stage::Unknown);
        }
        let mut replies = self.logged_replies(state, client);
        let is_whole = own.answered + replies.len() == self.batch(client).len();
        if !is_whole && self.lacks(Omission::RestOnly) {
            replies.truncate(0);
        }
        self.reply(state, client, &replies, Stage::Ready);
    }

    fn awaits(state: &State, client: usize, request: &Request) -> bool {
        let own = &state.clients[client];
        own.stage == Stage::Waiting && own.term == request.term
    }

    fn begin(state: &mut State, client: usize) {
        let own = &mut state.clients[client];
        if own.stage == Stage::Idle {
            own.floor = state.shown.len();
        }
    }

    /// Gives the client these replies. `otherwise` is its stage if they do not complete the batch.
    fn reply(&self, state: &mut State, client: usize, replies: &[Reply], otherwise: Stage) {
        replies.iter().for_each(|reply| state.accept(reply));
        let own = &mut state.clients[client];
        own.stage = if own.answered == self.batch(client).len() { Stage::Done } else { otherwise };
        // States that differ only in the past of a finished client are one state.
        if own.stage != Stage::Ready {
            (own.term, own.floor) = (0, 0);
        }
    }
}

/// Takes the oldest record of this tenure from the outbox.
fn take_record(node: &mut Node, tenure: Term) -> Record {
    let index = node.outbox.iter().position(|record| record.tenure == tenure);
    node.outbox.remove(index.unwrap())
}

impl Model for Design {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut state = State { term: 1, ..State::default() };
        self.open_tenure(&mut state);
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        self.raft_steps(state, steps);
        (0..NODES).for_each(|node| self.node_steps(state, node, steps));
        (0..self.scenario.clients.len()).for_each(|client| self.client_steps(state, client, steps));
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = *last;
        let leader = &mut state.nodes[self.leader(last.term)];
        match step {
            Step::Elect { kept } => Self::elect(&mut state, kept),
            Step::Close => leader.tenure.as_mut().unwrap().admission = Admission::Closed,
            Step::HandOver => {
                leader.tenure.as_mut().unwrap().admission = Admission::HandedOver;
                Self::elect(&mut state, last.log.len());
            }
            Step::Append { tenure, records } => {
                let records = (0..records).map(|_| take_record(leader, tenure)).collect();
                state.log.push(Entry { term: last.term, records });
            }
            Step::Reject => {
                let record = take_record(leader, last.term);
                if self.lacks(Omission::EntryOrder) {
                    leader.outbox.push(record);
                }
            }
            Step::Apply { node } => self.apply(&mut state, node),
            Step::Reload { node } => self.reload(&mut state.nodes[node], &last.log),
            Step::TakeSnapshot { node } => state.nodes[node].snapshot = last.nodes[node].replica,
            Step::InstallSnapshot { node } => self.install_snapshot(&mut state, node),
            Step::Send { client, term } => {
                Self::begin(&mut state, client);
                let own = &mut state.clients[client];
                (own.stage, own.term) = (Stage::Waiting, term);
                let (first, replies) = (own.answered, Replies::default());
                state.nodes[self.leader(term)].requests[client] =
                    Some(Request { term, first, replies, is_confirmed: false });
            }
            Step::Run { node, client } => self.run(&mut state.nodes[node], node, client),
            Step::Confirm { node, client } => {
                state.nodes[node].requests[client].as_mut().unwrap().is_confirmed = true;
            }
            Step::Answer { node, client } => {
                let request = state.nodes[node].requests[client].take().unwrap();
                if Self::awaits(last, client, &request) {
                    self.reply(&mut state, client, &request.replies, Stage::Ready);
                }
            }
            Step::LoseAnswer { client } => {
                state.clients[client].stage =
                    if self.lacks(Omission::FindingOut) { Stage::Ready } else { Stage::Lost };
            }
            Step::FindOut { client } => self.find_out(&mut state, client),
            Step::ReadAtFollower { client } => {
                Self::begin(&mut state, client);
                let index = last.clients[client].answered as u8;
                let command = CommandId { client: client as u8, index };
                let seen = last.nodes[self.home(client)].replica.data;
                let reply = Reply { command, seen, ..Reply::default() };
                self.reply(&mut state, client, &[reply], Stage::Ready);
            }
        }
        self.open_tenure(&mut state);
        // What a node that never leads again has in its outbox would only multiply the states.
        let leaders = &self.scenario.leaders[usize::from(state.term) - 1..];
        for node in (0..NODES).filter(|node| !leaders.contains(node)) {
            state.nodes[node].outbox.truncate(0);
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut all = properties::of(&self.scenario);
        all.retain(|property| self.only.is_none_or(|name| name == property.name));
        all
    }
}
