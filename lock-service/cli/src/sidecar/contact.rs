//! Whether the sidecar can read from the cluster, and if not, why.

use std::fmt;

use lock_client::Error;

/// The result of a read. A failure has its error's message.
#[derive(Debug, Clone)]
pub(super) enum Contact {
    Reachable,
    Rejected(String),
    Unreachable(String),
}

impl Contact {
    pub(super) const LABELS: [&str; 3] = ["reachable", "rejected", "unreachable"];

    pub(super) fn after(error: Option<&Error>) -> Self {
        match error {
            None => Self::Reachable,
            Some(error) if error.is_rejected_credential() => Self::Rejected(error.to_string()),
            Some(error) => Self::Unreachable(error.to_string()),
        }
    }

    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::Reachable => "reachable",
            Self::Rejected(_) => "rejected",
            Self::Unreachable(_) => "unreachable",
        }
    }

    /// The line for the log. A failure of the same kind is no news, because its message can differ at each read.
    pub(super) fn news_since(&self, before: Option<&Self>) -> Option<String> {
        if self.label() == before.unwrap_or(&Self::Reachable).label() {
            return None;
        }
        Some(match (self, before) {
            (Self::Reachable, Some(Self::Rejected(_))) => {
                "the credentials are accepted again".to_owned()
            }
            (Self::Reachable, _) => format!("{self} again"),
            _ => format!("cannot determine the leader: {self}. Retrying."),
        })
    }
}

impl fmt::Display for Contact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reachable => f.write_str("the cluster is reachable"),
            Self::Rejected(error) => write!(f, "a credential was rejected ({error})"),
            Self::Unreachable(error) => write!(f, "the cluster is unreachable ({error})"),
        }
    }
}
