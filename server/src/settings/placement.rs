//! The colocated prefixes of a restored backup, from `--restore` until a founder's log has them.

use bytes::Bytes;
use holdfast_cluster::OperationError;
use holdfast_config::words;

use crate::node::Node;

/// One quoted prefix in each line.
pub(super) const FILE: &str = "restored.colocated";

/// Gives them to the cluster that this node has founded. Before the first split no key has to move.
///
/// # Errors
/// A text for the operator.
pub async fn share(node: &Node) -> Result<(), OperationError> {
    let prefixes = read(node)?;
    match node.groups.get() {
        Some(cluster) if !prefixes.is_empty() => {
            cluster.operator().colocate_at_founding(prefixes).await
        }
        _ => Ok(()),
    }
}

pub(super) fn read(node: &Node) -> Result<Vec<Bytes>, String> {
    let content = match std::fs::read(node.settings.dir().join(FILE)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        read => read.map_err(|error| format!("{FILE}: {error}"))?,
    };
    let text = words::text_of(&content).map_err(|reason| format!("{FILE}: {reason}"))?;
    let prefixes = words::split(text).ok_or_else(|| format!("{FILE} has unbalanced quotes"))?;
    Ok(prefixes.into_iter().map(Bytes::from).collect())
}
