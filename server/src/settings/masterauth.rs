//! The password for a source, which the members share outside the log.
//!
//! The leader must send it in clear, so it cannot be hashed, and backups copy the log. CONFIG SET therefore logs an
//! empty `masterauth`. The real value goes from member to member, and each keeps it in a file beside its log.
//! Invariant: of two values the later version wins, so a member that was away cannot bring a password back.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::LocalGroup;
use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_config::agreement::directive;
use holdfast_engine::Reply;
use holdfast_raft::runtime::threads::run_long;
use holdfast_store::files;

use crate::node::Node;
use crate::node::source::Password;
use crate::task;

const SETTING: &str = "masterauth";
/// A member that was away learns the password within this time.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Brings the sender's version, and after CONFIG SET the password too. The answer is a later one, or nil.
pub(crate) const REQUEST: &[u8] = b"member.masterauth";

fn path(node: &Node) -> PathBuf {
    node.settings.raft_dir().join(SETTING)
}

/// Frozen as text: the version, a space, and the password.
fn encode(password: &Password) -> Vec<u8> {
    [format!("{} ", password.version).as_bytes(), &password.text].concat()
}

fn decode(bytes: &[u8]) -> Option<Password> {
    let mut parts = bytes.splitn(2, |byte| *byte == b' ');
    let version = str::from_utf8(parts.next()?).ok()?.parse().ok()?;
    Some(Password { version, text: parts.next()?.to_vec() })
}

fn version(node: &Node) -> u64 {
    node.source.password().as_ref().map_or(0, |own| own.version)
}

/// Takes the password out of the names and values that are about to be logged.
pub fn take_out(pairs: &mut [Vec<u8>]) -> Option<Vec<u8>> {
    let is_setting = |name: &[u8]| directive(name).is_some_and(|row| row.name == SETTING);
    let [_, value] = pairs.as_chunks_mut().0.iter_mut().find(|[name, _]| is_setting(name))?;
    Some(std::mem::take(value))
}

/// Gives the members a password whose empty value this node has applied. Those that do not answer ask for it later.
pub async fn spread(node: &Node, raft: &LocalGroup, text: Vec<u8>) {
    let version = raft.applied().next_index().max(version(node) + 1);
    let bytes = encode(&Password { version, text });
    adopt(node, &bytes);
    let request = vec![REQUEST.to_vec(), version.to_string().into_bytes(), bytes];
    raft.call_others(&RunCommand(request)).await;
}

/// Answers a [`REQUEST`]; `None` if this node has nothing later.
pub(crate) fn answer(node: &Node, args: &[Vec<u8>]) -> Option<Reply> {
    let version: u64 = str::from_utf8(args.first()?).ok()?.parse().ok()?;
    if let Some(bytes) = args.get(1) {
        adopt(node, bytes);
    }
    let own = node.source.password();
    own.as_ref().filter(|own| own.version > version).map(|own| Reply::bulk(&encode(own)))
}

/// Puts an encoded password in force, unless this node has a later one.
fn adopt(node: &Node, bytes: &[u8]) {
    run_long(|| {
        let mut own = node.source.password();
        let Some(new) = decode(bytes).filter(|new| Some(new) > own.as_ref()) else { return };
        if let Err(error) = files::replace(&path(node), |file| file.write_all(bytes)) {
            tracing::warn!(
                "after a restart, this node must get 'masterauth' from another: {error}"
            );
        }
        if is_placeholder(node)
            || own.as_ref().is_some_and(|old| *old.text == *node.settings.masterauth())
        {
            node.config.note_masterauth(&new.text);
        }
        *own = Some(new);
    });
}

/// Reads this node's file, and from then on keeps the password current. Called once, at the start of a member.
pub fn follow(node: &Arc<Node>) {
    *node.source.password() = fs::read(path(node)).ok().and_then(|bytes| decode(&bytes));
    let weak = Arc::downgrade(node);
    node.config.on_change(&[SETTING], move |_| {
        if let Some(node) = weak.upgrade() {
            restore(&node);
        }
        Ok(())
    });
    restore(node);
    task::spawn(ask_others(Arc::clone(node)));
}

/// Whether the value in force stands for the shared one. An old log may have a real password, which counts instead.
fn is_placeholder(node: &Node) -> bool {
    node.settings.masterauth().is_empty()
}

fn restore(node: &Node) {
    if let Some(own) = &*node.source.password()
        && is_placeholder(node)
    {
        node.config.note_masterauth(&own.text);
    }
}

async fn ask_others(node: Arc<Node>) {
    loop {
        if let Some(raft) = node.mode().raft().filter(|_| node.agreement.is_logged(SETTING)) {
            let request = vec![REQUEST.to_vec(), version(&node).to_string().into_bytes()];
            for reply in raft.call_others(&RunCommand(request)).await {
                if let Reply::Bulk(bytes) = reply {
                    adopt(&node, &bytes);
                }
            }
        }
        tokio::time::sleep(ASK_INTERVAL).await;
    }
}
