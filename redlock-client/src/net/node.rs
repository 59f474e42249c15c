//! The handle of one node. It passes requests to the task that owns the connection.
//!
//! Sending never waits and never fails, so `Drop` can do it. The outcome of a request comes back
//! through its channel.

use std::sync::{Arc, Mutex};

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use crate::base::locked;
use crate::net::connection::actor::{Actor, report_dead};
use crate::net::connection::lane::Lanes;
use crate::net::connection::rescue;
use crate::net::connection::settings::NodeConfig;
use crate::net::protocol::{Answer, Cause, Request, Verb};

/// Most acquisitions in progress per node. Twice the largest [`window`](crate::redlock::window), so a node
/// reaches this only if it lags behind a quorum, which does not need it then.
pub(crate) const ACQUISITIONS_MAX: usize = 1024;
/// Most other requests, counted apart so that no renewal is refused because of acquisitions. This
/// only bounds the memory. Releases are never refused; there is at most one for each claim.
const OTHERS_MAX: usize = 1 << 18;

pub(crate) struct Node {
    config: Arc<NodeConfig>,
    acquisitions: Arc<Semaphore>,
    others: Arc<Semaphore>,
    lanes: Lanes,
    /// Queue of the running task, if one was started. The task ends with its runtime.
    task: Mutex<Option<mpsc::UnboundedSender<Request>>>,
}

impl Node {
    pub(crate) fn new(config: NodeConfig) -> Self {
        Self {
            config: Arc::new(config),
            acquisitions: Arc::new(Semaphore::new(ACQUISITIONS_MAX)),
            others: Arc::new(Semaphore::new(OTHERS_MAX)),
            lanes: Lanes::new(),
            task: Mutex::new(None),
        }
    }

    pub(crate) fn label(&self) -> &str {
        &self.config.label
    }

    pub(crate) fn config(&self) -> &Arc<NodeConfig> {
        &self.config
    }

    /// The connections that wait in the node's queues.
    pub(crate) fn lanes(&self) -> &Lanes {
        &self.lanes
    }

    /// Queues `request` after all earlier ones. Never blocks.
    pub(crate) fn send(&self, mut request: Request) {
        if let Some(memory) = &self.config.memory {
            if !request.is_live() {
                return report_dead(&mut request);
            }
            let outcome = match memory.answer(&request) {
                Ok(Answer::Granted(_)) if self.config.is_classic => Ok(Answer::Done),
                outcome => outcome,
            };
            return request.report(outcome);
        }
        if !request.is_release() {
            let is_acquisition =
                matches!(request.verb, Verb::Acquire(_)) && !request.subject.is_session();
            let permits = if is_acquisition { &self.acquisitions } else { &self.others };
            match Arc::clone(permits).try_acquire_owned() {
                Ok(permit) => request.permit = Some(permit),
                Err(_) => return request.report(Err(Cause::Overloaded)),
            }
        }
        let Err(mut request) = self.enqueue(request) else {
            return;
        };
        if request.is_release() {
            rescue::spawn(Arc::clone(&self.config), vec![request]);
        } else {
            request.report(Err(Cause::Connect("no tokio runtime is running here".into())));
        }
    }

    /// Passes the request to the task, and starts one if there is none. Returns the request if
    /// there is no runtime.
    fn enqueue(&self, request: Request) -> Result<(), Request> {
        let mut task = locked(&self.task);
        let request = match task.as_ref() {
            Some(queue) => match queue.send(request) {
                Ok(()) => return Ok(()),
                Err(refused) => refused.0,
            },
            None => request,
        };
        let Ok(runtime) = Handle::try_current() else {
            return Err(request);
        };
        let (queue, requests) = mpsc::unbounded_channel();
        runtime.spawn(Actor::new(Arc::clone(&self.config), requests).run());
        // A runtime that is shutting down drops the task at once, and with it the channel.
        queue.send(request).map_err(|refused| refused.0)?;
        *task = Some(queue);
        Ok(())
    }
}
