//! Parts of the engine and the parser beside a real Redis, on generated inputs.

mod sets;
mod wire;

use holdfast_tests::server::{Kind, Server, is_available};

fn redis() -> Option<Server> {
    is_available(Kind::Oracle).then(|| Server::start(Kind::Oracle, &[]))
}
