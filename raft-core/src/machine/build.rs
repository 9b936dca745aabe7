//! Tells the builds of a state machine apart, because only some of them can be expected to have equal states.

use std::any::type_name;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use super::StateMachine;
use crate::types::FIRST_COMMAND_VERSION;

static PROGRAM_CHECKSUM: LazyLock<u32> = LazyLock::new(|| {
    checksum_program().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read this process's executable, so its builds cannot be told apart");
        0
    })
});

/// The code that a node runs. Its encoding is part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Build {
    /// [`StateMachine::COMMAND_VERSION`].
    pub version: u32,
    /// A checksum of the program, and the machine's type and version. `None` if [`StateMachine::BUILDS_AGREE`].
    pub code: Option<u32>,
}

impl Build {
    /// What a peer counts as if its `raft-core` is too old to name its build.
    const UNNAMED: Self = Self {
        version: FIRST_COMMAND_VERSION,
        code: None,
    };

    /// Blocking.
    pub fn of<M: StateMachine>() -> Self {
        Self::new(type_name::<M>(), M::COMMAND_VERSION, M::BUILDS_AGREE)
    }

    /// Blocking.
    pub fn new(type_name: &str, version: u32, builds_agree: bool) -> Self {
        let code = || {
            let mut checksum = crc32fast::Hasher::new_with_initial(*PROGRAM_CHECKSUM);
            checksum.update(type_name.as_bytes());
            checksum.update(&version.to_le_bytes());
            checksum.finalize()
        };
        Self {
            version,
            code: (!builds_agree).then(code),
        }
    }

    /// Whether this build's state must equal a peer's. A peer that names no build may have any version, and takes
    /// every difference for damage. So it is compared only with a machine that rules both out.
    pub fn can_agree_with(self, peer: Option<Self>) -> bool {
        peer.map_or(self == Self::UNNAMED, |peer| peer.version == self.version)
    }

    /// Whether a peer runs the same code, or code that is promised to agree.
    pub fn is_same_as(self, peer: Option<Self>) -> bool {
        self == peer.unwrap_or(Self::UNNAMED)
    }
}

fn checksum_program() -> io::Result<u32> {
    // This is the running program, even if an upgrade has replaced its file.
    let mut program = BufReader::with_capacity(1 << 20, File::open("/proc/self/exe")?);
    let mut checksum = crc32fast::Hasher::new();
    while let bytes @ [_, ..] = program.fill_buf()? {
        checksum.update(bytes);
        let length = bytes.len();
        program.consume(length);
    }
    Ok(checksum.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_are_compared_within_one_version() {
        let build = |version, code| Build { version, code };
        for (own, peer, can_agree, is_same) in [
            (build(2, Some(7)), Some(build(2, Some(7))), true, true),
            (build(2, Some(7)), Some(build(2, Some(8))), true, false),
            (build(2, Some(7)), Some(build(1, Some(8))), false, false),
            (build(2, None), Some(build(1, None)), false, false),
            (build(1, None), Some(build(1, None)), true, true),
            (build(1, None), None, true, true),
            (build(1, Some(7)), None, false, false),
            (build(2, None), None, false, false),
        ] {
            let found = (own.can_agree_with(peer), own.is_same_as(peer));
            assert_eq!(found, (can_agree, is_same), "{own:?} and {peer:?}");
        }
    }
}
