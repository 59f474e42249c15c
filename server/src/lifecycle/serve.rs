//! The life of a server, step by step.

use std::process::ExitCode;
use std::sync::Arc;

use holdfast_config::Config;

use super::load::{self, Loaded};
use super::prepare::prepare;
use super::signals::{self, Ends};
use super::stop::stop;
use super::{run, status};
use crate::net::bind::Listeners;
use crate::net::workers::Workers;
use crate::node::Node;
use crate::persistence::saves;
use crate::process::supervise::PidFile;
use crate::{admin_port, task};

pub(crate) async fn serve(config: Config, workers: Arc<Workers>) -> ExitCode {
    signals::survive_harmless();
    let (node, listeners) = match prepare(config) {
        Ok(prepared) => prepared,
        Err(error) => return fail(&error),
    };
    let _pid_file = PidFile::create(&node.settings);
    match load_run_and_stop(&node, &workers, listeners).await {
        Ok(code) => {
            tracing::warn!("Holdfast is now ready to exit, bye bye...");
            code
        }
        Err(error) => fail(&error),
    }
}

fn fail(error: &str) -> ExitCode {
    tracing::error!("{error}");
    ExitCode::FAILURE
}

async fn load_run_and_stop(
    node: &Arc<Node>,
    workers: &Arc<Workers>,
    listeners: Listeners,
) -> Result<ExitCode, String> {
    let addresses = listeners.addresses();
    node.persist.loading.begin(node.clock.date().unix_s());
    saves::follow_settings(node);
    // Before the data is loaded, so that health checks can see that it is.
    admin_port::start(node, workers).map_err(|error| error.to_string())?;
    task::spawn(status::report(Arc::clone(node)));
    holdfast_alloc::note_start();
    let mut ends = Ends::new(node).map_err(|_| "signals cannot be handled")?;
    let Loaded::Whole(listeners) = load::load(node, workers, listeners, &mut ends).await? else {
        // Clients have changed nothing, and an incomplete data set is not worth saving.
        return Ok(ExitCode::SUCCESS);
    };
    run::begin(node, workers, listeners, &addresses);
    run::until_end(node, &mut ends).await;
    Ok(stop(node).await)
}
