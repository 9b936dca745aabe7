//! Why a command of a Redis client is refused. The client gets the message after `ERR`. Where Redis has the same error,
//! the message has the same words, because some clients look for them.

use std::str::Utf8Error;

use lock_api::{InvalidText, NEVER_MS};
use lock_model::LockName;
use user_input::shell_operand;

use super::protocol::Reply;
use super::script::ScriptError;

#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    // The command is malformed.
    #[error("wrong number of arguments for '{}' command", .command.to_lowercase())]
    ArgumentCount { command: String },
    #[error("syntax error; this port supports NX, XX, IFEQ, GET, EX, PX, EXAT, PXAT and KEEPTTL")]
    SetSyntax,
    #[error("syntax error; this port supports IFEQ and IFNE")]
    DelexSyntax,
    #[error("syntax error; GETEX takes one of EX, PX, EXAT, PXAT and PERSIST")]
    GetexSyntax,
    #[error("syntax error; SCAN takes MATCH, TYPE and a positive COUNT")]
    ScanSyntax,
    #[error("invalid cursor")]
    InvalidCursor,
    #[error("DB index is out of range")]
    DatabaseOutOfRange,
    #[error("timeout is not an integer or out of range")]
    InvalidTimeout,
    #[error("timeout is negative")]
    NegativeTimeout,
    #[error("Number of keys can't be greater than number of args")]
    TooManyKeys,
    #[error("Number of keys can't be negative")]
    NegativeKeyCount,
    #[error("a subscribed client can only subscribe, unsubscribe, or send PING, QUIT or RESET")]
    Subscribed,
    #[error("Unsupported option {0}")]
    UnknownExpireCondition(String),
    #[error("NX and XX, GT or LT options at the same time are not compatible")]
    NxWithOtherCondition,
    #[error("GT and LT options at the same time are not compatible")]
    GtWithLt,
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    #[error("invalid expire time")]
    InvalidExpireTime,

    // Redis may do it, but this port cannot.
    #[error(
        "unknown command '{}': this is Palisade, a lock service. This port serves locks that are taken with SET NX, \
         and their scripts; keep using Redis for everything else",
        .command.to_lowercase()
    )]
    UnknownCommand { command: String },
    #[error(
        "PUBLISH is not supported: this is Palisade, a lock service, and it delivers no messages. Keep using Redis for \
         Pub/Sub"
    )]
    Publish,
    #[error(
        "this port only announces freed locks: subscribe to the pattern 'free:*' for all of them. Keep using Redis for \
         Pub/Sub"
    )]
    UnknownPattern,
    #[error("this subcommand of {command} is not supported")]
    UnknownSubcommand { command: String },
    #[error("'{}' is not supported in transactions here", .command.to_lowercase())]
    NotInTransactions { command: String },
    #[error(
        "the key cannot be a lock's name: `{suffix}` and a number at its end would name a database"
    )]
    KeyWithDatabase { suffix: &'static str },
    #[error("the expire time is out of range: it must be less than {NEVER_MS} ms away")]
    TtlOutOfRange,
    #[error("the key cannot be a lock's name: {0}")]
    KeyNotText(Utf8Error),
    #[error("the key cannot be a lock's name: {0}")]
    InvalidKey(InvalidText),
    #[error(transparent)]
    InvalidValue(InvalidText),

    // Redis would do it, but it would break a rule of locks.
    #[error(
        "the lock '{0}' was not acquired through this port, so only its holder can release or extend it; an \
         administrator can with `palisade force-release {operand}`",
        operand = shell_operand(.0.as_str())
    )]
    AcquiredElsewhere(LockName),
    #[error(
        "the lock '{0}' is not held, but cannot be taken yet: others wait for it, or it is delayed"
    )]
    Unavailable(LockName),
    #[error(
        "a lock cannot be released and taken in one script or transaction; its value would change without others \
         getting a chance"
    )]
    ReleasedAndTaken,
    #[error(
        "the lock '{0}' is held with another value, and SET would take it from its holder: set it with NX, or delete \
         it first"
    )]
    HeldWithOtherValue(LockName),

    // A limit of this node forbids it.
    #[error(
        "this node only accepts locks that expire: set a timeout, or start the node without --redis-must-expire"
    )]
    MustExpire,
    #[error(
        "this node only accepts locks that expire within {max_ms} ms: set a shorter timeout, increase the cluster's \
         setting ttl_max_ms, or start the node without --redis-limit-ttl"
    )]
    TtlTooLong { max_ms: u64 },
    #[error("more than {max} watched keys; the next EXEC will fail")]
    TooManyWatchedKeys { max: usize },

    // A script cannot run.
    #[error("the script is longer than {max_bytes} bytes")]
    ScriptTooLong { max_bytes: usize },
    #[error("the script: {0}")]
    ScriptNotText(Utf8Error),
    #[error(transparent)]
    Script(#[from] ScriptError),
    #[error(
        "one script or transaction can use SELECT in scripts for at most {max} further databases"
    )]
    TooManyDatabases { max: usize },
    #[error(
        "too many SELECTs in scripts: their number times the number of KEYS can be at most {max}"
    )]
    TooManySelects { max: usize },
    #[error("the script uses the key '{0}', which is not in its KEYS")]
    UndeclaredKey(String),
    #[error("'{}' is not supported in scripts here: this port is for locks", .command.to_lowercase())]
    NotInScripts { command: String },
}

impl CommandError {
    /// Whether Redis fails in the same way when a command on keys or a script runs. If not, the error is a *refusal*.
    pub fn is_as_in_redis(&self) -> bool {
        if let Self::Script(error) = self {
            return !error.is_refusal();
        }
        matches!(
            self,
            Self::ArgumentCount { .. }
                | Self::SetSyntax
                | Self::GetexSyntax
                | Self::DelexSyntax
                | Self::UnknownExpireCondition(_)
                | Self::NxWithOtherCondition
                | Self::GtWithLt
                | Self::DatabaseOutOfRange
                | Self::NotAnInteger
                | Self::InvalidExpireTime
        )
    }

    pub fn argument_count(command: &str) -> Self {
        Self::ArgumentCount {
            command: command.to_owned(),
        }
    }
}

impl From<CommandError> for Reply {
    fn from(error: CommandError) -> Self {
        Self::error(error)
    }
}
