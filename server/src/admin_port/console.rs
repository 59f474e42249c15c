//! The console's static files. They hold no data, so anybody may read them.

use hyper::Response;

use super::page::{Page, file};

/// Pairs the path of each file with its content.
macro_rules! files {
    ($($name:literal,)*) => {
        &[$((concat!("/", $name), include_str!(concat!("console/", $name))),)*]
    };
}

const SCRIPTS: &[(&str, &str)] = files![
    "console.js",
    "console-actions.js",
    "console-api.js",
    "console-cluster.js",
    "console-elements.js",
    "console-lists.js",
    "console-load.js",
    "console-lock-rows.js",
    "console-locks.js",
    "console-node.js",
    "console-overview.js",
    "console-text.js",
    "console-user.js",
    "console-verdict.js",
    "console-watch.js",
];

/// The file at this path, if there is one.
pub(super) fn find(path: &str) -> Option<Response<Page>> {
    Some(match path {
        "/" | "/console" => file("text/html; charset=utf-8", include_str!("console/console.html")),
        "/console.css" => file("text/css; charset=utf-8", include_str!("console/console.css")),
        _ => {
            let (_, script) = SCRIPTS.iter().find(|(name, _)| *name == path)?;
            file("text/javascript; charset=utf-8", script)
        }
    })
}
