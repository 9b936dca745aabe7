//! Runs the Lua scripts with which Redis clients release and extend their locks, such as this one:
//!
//! ```text
//! if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) else return 0 end
//! ```
//!
//! `lexer` splits the script into words, `parser` makes a syntax tree of them, and `interpreter` executes the tree.
//! `value` converts between Lua values and Redis replies.
//!
//! Only a small part of Lua is supported: local variables, `if`, `for`, `while`, operators, lists, `redis.call` and
//! `redis.pcall`, `tonumber`, `tostring`, `type` and `unpack`. A script cannot define functions, change tables or run
//! for long. It has access only to the commands that its caller provides.

mod interpreter;
mod lexer;
mod parser;
mod value;

use super::protocol::Reply;

#[derive(Debug)]
pub struct Script(parser::Block);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} of the script: {problem}")]
pub struct ScriptError {
    line: usize,
    problem: String,
}

impl ScriptError {
    fn at(line: usize, problem: impl Into<String>) -> Self {
        Self {
            line,
            problem: problem.into(),
        }
    }
}

impl Script {
    pub fn parse(text: &str) -> Result<Self, ScriptError> {
        parser::parse(text).map(Self)
    }

    /// Runs the script. `call` executes the Redis commands of the script. `steps` counts the work of all scripts in a
    /// transaction.
    pub fn run(
        &self,
        keys: &[Vec<u8>],
        arguments: &[Vec<u8>],
        steps: &mut usize,
        call: &mut dyn FnMut(Vec<Vec<u8>>) -> Reply,
    ) -> Result<Reply, ScriptError> {
        interpreter::run(&self.0, keys, arguments, steps, call).map(Reply::from)
    }
}

/// Parses a Lua number: decimal, or hexadecimal without a fraction.
fn number(text: &str) -> Option<f64> {
    if let Some(digits) = text.strip_prefix("0x").or(text.strip_prefix("0X")) {
        return u32::from_str_radix(digits, 16).ok().map(f64::from);
    }
    let is_decimal = |byte: u8| byte.is_ascii_digit() || b"+-.eE".contains(&byte);
    text.bytes().all(is_decimal).then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests;
