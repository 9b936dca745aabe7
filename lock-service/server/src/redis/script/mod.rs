//! Runs the Lua scripts with which Redis clients release and extend their locks, such as this one:
//!
//! ```text
//! return redis.call('get', KEYS[1]) ~= ARGV[1] and 0 or redis.call('del', KEYS[1])
//! ```
//!
//! `lexer` splits the script into words, `parser` makes a syntax tree of them, and `interpreter` executes the tree.
//! `library` has the functions that a script can call, `value` converts between Lua values and Redis replies, and
//! `number` between numbers and text.
//!
//! Only a small part of Lua 5.1 is supported: a script cannot define functions, change tables or run for long. It has
//! access only to the commands that its caller provides. **What is supported behaves as in Redis, and the rest is
//! refused.** `tests/protocols/redis-clients/test_generated_scripts.py` compares the two.

mod interpreter;
mod lexer;
mod library;
mod log;
mod number;
mod parser;
mod value;

use super::protocol::Reply;

#[derive(Debug)]
pub struct Script(parser::Block);

/// Executes a Redis command for a script.
pub type RunCommand<'a> = dyn FnMut(Vec<Vec<u8>>) -> Reply + 'a;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} of the script: {problem}")]
pub struct ScriptError {
    line: usize,
    problem: Problem,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The text is not Lua, or not in the supported part of Lua.
    #[error("{0}; this port supports only a part of Lua")]
    Syntax(String),
    /// Redis would end the script at the same place.
    #[error("{0}")]
    Failed(String),
    /// Redis would go on.
    #[error("{0} is not supported; this port is for locks")]
    Unsupported(String),
}

impl Problem {
    fn failed(why: impl Into<String>) -> Self {
        Self::Failed(why.into())
    }

    fn unsupported(what: impl Into<String>) -> Self {
        Self::Unsupported(what.into())
    }
}

impl ScriptError {
    fn syntax(line: usize, problem: impl Into<String>) -> Self {
        Self {
            line,
            problem: Problem::Syntax(problem.into()),
        }
    }

    /// Whether the script has ended at a place where Redis would go on. Its changes so far must then be undone.
    pub fn is_refusal(&self) -> bool {
        matches!(self.problem, Problem::Unsupported(_))
    }
}

impl Script {
    pub fn parse(text: &str) -> Result<Self, ScriptError> {
        parser::parse(text).map(Self)
    }

    /// Runs the script. `steps` counts the work of all scripts in a transaction.
    pub fn run(
        &self,
        keys: &[Vec<u8>],
        arguments: &[Vec<u8>],
        steps: &mut usize,
        run_command: &mut RunCommand<'_>,
    ) -> Result<Reply, ScriptError> {
        interpreter::run(&self.0, keys, arguments, steps, run_command)
    }
}

/// White space as C defines it. Rust's functions leave out the vertical tab, or include spaces beyond ASCII.
fn is_space(character: char) -> bool {
    character.is_ascii_whitespace() || character == '\x0b'
}

/// Returns the text up to its first zero byte. Lua and Redis ignore the rest where they use strings of C.
fn before_zero(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or_default()
}

#[cfg(test)]
mod tests;
