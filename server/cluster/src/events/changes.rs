//! Requests for the [`Feed`](crate::state::feed::Feed) of a group, and the leader's answers.

use holdfast_engine::Reply;
use holdfast_raft::types::GroupId;
use holdfast_raft::wire::Reader;

use crate::entry::codec::Wire;
use crate::entry::outcome::Refusal;
use crate::groups::map::GroupView;
use crate::groups::message::Message;
use crate::groups::table::Cluster;
use crate::remote::Response;
use crate::replica::node::refused;
use crate::state::feed::Changes;

impl Cluster {
    /// Asks a group's leader for the changes since the last request of the subscription `id`.
    /// `None` if the subscription begins now: any key may have changed before.
    ///
    /// # Errors
    /// If the leader does not answer. Changes may be lost then, so `id` must not be used again.
    pub async fn changes(
        &self,
        view: &GroupView,
        id: u64,
    ) -> Result<Option<Vec<Changes>>, Refusal> {
        let request = Message::Changes { id, group: view.id }.request();
        match self.ask_node(view.leader, &request).await {
            Some(Response::Reply(Reply::Nil)) => Ok(None),
            Some(Response::Reply(Reply::Bulk(bytes))) => {
                let (mut from, mut all) = (Reader::new(&bytes), Vec::new());
                while !from.is_empty() {
                    all.push(Changes::read(&mut from).map_err(|_| Refusal::Unknown)?);
                }
                Ok(Some(all))
            }
            _ => Err(Refusal::Unknown),
        }
    }

    /// Answers [`Message::Changes`]. Only a leader with a majority does, because another replica may
    /// be cut off and see no changes.
    pub(crate) async fn serve_changes(&self, id: u64, group: GroupId) -> Result<Reply, String> {
        let raft = self.replica(group).filter(|raft| raft.leads() && raft.has_quorum());
        let raft = raft.ok_or_else(|| refused(format!("this node does not lead group {group}")))?;
        Ok(Reply::bulk_or_nil(raft.applied().feed.next(id).await.as_deref()))
    }
}
