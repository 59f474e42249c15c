//! Credentials that a program provides anew for each connection.
//!
//! Invariant: `Debug` shows no password.

use std::fmt;
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;

use crate::base::locked;

/// What a connection logs in with; see [`Builder::credentials`](crate::Builder::credentials).
#[derive(Clone)]
pub struct Credentials {
    /// `None` keeps the user of the URL, if that has one.
    pub user: Option<String>,
    /// Without a user, an empty one means no log-in.
    pub password: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

type Ask = dyn Fn() -> BoxFuture<'static, Result<Credentials, String>> + Send + Sync;

#[derive(Clone)]
pub(crate) struct Provider {
    ask: Arc<Ask>,
    last_answer: Arc<Mutex<Option<Credentials>>>,
}

impl Provider {
    pub(crate) fn new<F, E>(ask: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credentials, E>> + Send + 'static,
        E: fmt::Display,
    {
        let ask: Arc<Ask> = Arc::new(move || {
            let answer = ask();
            Box::pin(async move { answer.await.map_err(|error| error.to_string()) })
        });
        Self { ask, last_answer: Arc::default() }
    }

    pub(crate) async fn ask(&self) -> Result<Credentials, String> {
        let failure = |why| format!("the provider of credentials has failed: {why}");
        let credentials = (self.ask)().await.map_err(failure)?;
        *locked(&self.last_answer) = Some(credentials.clone());
        Ok(credentials)
    }

    pub(crate) fn last_answer(&self) -> Option<Credentials> {
        locked(&self.last_answer).clone()
    }
}

impl PartialEq for Provider {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.ask, &other.ask)
    }
}

impl Eq for Provider {}
