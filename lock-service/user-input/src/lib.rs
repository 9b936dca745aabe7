//! Reads files, text, paths, lists, durations and certificates as people type and save them: with quotes, with byte-order
//! marks, in UTF-16, or with line ends of another system. [`printable`] makes text from users safe to show on a
//! terminal. `tests/support/inputs/README.md` says which forms all programs and clients accept.
//!
//! Error messages never quote a file, because the file could contain a secret.

mod duration;
mod files;
mod listen;
mod number;
mod pem;
mod printable;
mod replacement;
mod scheme;
mod shell;
mod text;

pub use self::pem::to_pem;
pub use duration::duration;
pub use files::read_file;
pub use listen::bind;
pub use number::{AmbiguousNumber, check_unambiguous};
pub use printable::{is_hidden, printable, printable_json};
pub use raft_core_shared::certificate_verifier::CertificateVerifier;
pub use raft_core_shared::certificates::{InvalidPem, certificates, crypto_provider, private_key};
pub use raft_core_shared::input_file::InputFile;
pub use raft_core_shared::reloadable::{Contents, Reload, Reloadable};
pub use replacement::{NewMode, Replacement, close_to_others, follow_links};
pub use scheme::{MissingScheme, SchemeSettings};
pub use shell::{shell_operand, shell_word};
pub use text::{NotText, UnreplacedTilde, decode_text, path, prefix, split_list, unquote};
