//! Why a request to one node has failed.

use crate::base::NodeCause;
use crate::net::denial::LinkError;

/// A failure as the client judges it. Callers get the [`NodeCause`] of the same name, which holds
/// only texts, and so cannot tell a denial from a server that is down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Timeout,
    Connect(LinkError),
    Disconnected(String),
    Refused(String),
    Protocol(String),
    Overloaded,
    Unsupported(String),
}

impl Cause {
    /// Whether the node will answer in the same way until somebody changes its settings or ours.
    pub(crate) fn is_denial(&self) -> bool {
        // Redis has had several texts for a command that a script may not run.
        const ERRORS: [&str; 4] =
            ["NOPERM", "NOAUTH", "ERR ACL failure", "ERR The user executing the script"];
        match self {
            Self::Connect(error) => error.is_denial(),
            Self::Refused(text) => ERRORS.iter().any(|error| text.starts_with(error)),
            _ => false,
        }
    }

    pub(crate) fn to_public(&self) -> NodeCause {
        match self.clone() {
            Self::Timeout => NodeCause::Timeout,
            Self::Connect(error) => NodeCause::Connect(error.to_string()),
            Self::Disconnected(why) => NodeCause::Disconnected(why),
            Self::Refused(text) => NodeCause::Refused(text),
            Self::Protocol(what) => NodeCause::Protocol(what),
            Self::Overloaded => NodeCause::Overloaded,
            Self::Unsupported(what) => NodeCause::Unsupported(what),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wording_of_a_denial_does_not_make_one() {
        let denial = LinkError::denial("wrong password", "correct it");
        let quotation = Cause::Connect(denial.to_string().into());
        let denial = Cause::Connect(denial);
        assert_eq!(denial.to_public(), quotation.to_public());
        assert!(denial.is_denial() && !quotation.is_denial());
    }
}
