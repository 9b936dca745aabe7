//! Says which bug is planted in this process.

use std::sync::LazyLock;

/// The environment variable that names the bug.
pub const VARIABLE: &str = "PALISADE_PLANTED_BUG";

/// The name of the planted bug.
pub fn planted() -> Option<&'static str> {
    static NAME: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(VARIABLE).ok());
    NAME.as_deref()
}

/// Whether the bug with this name is planted.
pub fn is_planted(name: &str) -> bool {
    planted() == Some(name)
}
