//! The global names and the functions that a script can use. As in Lua, most functions ignore extra arguments, and
//! some tell a missing argument from nil.

use itertools::Itertools;

use super::super::protocol::Reply;
use super::value::{Table, Value, message};
use super::{Problem, RunCommand, log, number};

/// Lua has room for 8,000 results and arguments together.
const MAX_UNPACKED: i64 = 7_000;

/// The other global names that Redis or Valkey have. Any further name is an error there, too.
const UNSUPPORTED_GLOBALS: &str = "_G _VERSION __redis__err__handler assert bit cjson cmsgpack collectgarbage \
    coroutine gcinfo getmetatable ipairs load loadstring math next os pairs pcall rawequal rawget rawset select server \
    setmetatable string struct table xpcall";
const STRING_FUNCTIONS: &str =
    "byte char dump find format gfind gmatch gsub len lower match rep reverse sub upper";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Function {
    Error,
    ToNumber,
    ToString,
    Type,
    Unpack,
    Call,
    ProtectedCall,
    StatusReply,
    ErrorReply,
    Log,
    ReplicateCommands,
}

/// Returns a global value other than `KEYS` and `ARGV`.
pub fn global(name: &str) -> Result<Value, Problem> {
    Ok(Value::Function(match name {
        "redis" => return Ok(Value::Redis),
        "error" => Function::Error,
        "tonumber" => Function::ToNumber,
        "tostring" => Function::ToString,
        "type" => Function::Type,
        "unpack" => Function::Unpack,
        _ if UNSUPPORTED_GLOBALS.split(' ').contains(&name) => {
            return Err(Problem::unsupported(format!("`{name}`")));
        }
        _ => return Err(undeclared(name)),
    }))
}

pub fn undeclared(name: &str) -> Problem {
    Problem::failed(format!("`{name}` is not declared with `local`"))
}

pub fn field_of_redis(field: &[u8]) -> Result<Value, Problem> {
    Ok(match field {
        b"call" => Value::Function(Function::Call),
        b"pcall" => Value::Function(Function::ProtectedCall),
        b"status_reply" => Value::Function(Function::StatusReply),
        b"error_reply" => Value::Function(Function::ErrorReply),
        b"log" => Value::Function(Function::Log),
        b"replicate_commands" => Value::Function(Function::ReplicateCommands),
        b"LOG_DEBUG" => Value::Number(0.0),
        b"LOG_VERBOSE" => Value::Number(1.0),
        b"LOG_NOTICE" => Value::Number(2.0),
        b"LOG_WARNING" => Value::Number(3.0),
        _ => {
            let name = format!("`redis.{}`", field.escape_ascii());
            return Err(Problem::unsupported(name));
        }
    })
}

/// The fields of a string are the functions of the library `string`. So `reply.err` is nil if the reply is a string.
pub fn field_of_string(field: &[u8]) -> Result<Value, Problem> {
    match STRING_FUNCTIONS
        .split(' ')
        .find(|name| name.as_bytes() == field)
    {
        Some(name) => Err(Problem::unsupported(format!("`string.{name}`"))),
        None => Ok(Value::Nil),
    }
}

impl Function {
    /// Returns all results of the function.
    pub fn call(
        self,
        arguments: &[Value],
        run_command: &mut RunCommand<'_>,
    ) -> Result<Vec<Value>, Problem> {
        let result = match (self, arguments) {
            (Self::Unpack, [list, range @ ..]) => return unpack(list.require_table()?, range),
            (Self::Log, [level, words @ ..]) if !words.is_empty() => {
                let level = number::truncate(level.require_number()?)?;
                log::write(level, words.iter().filter_map(Value::to_text))?;
                return Ok(Vec::new());
            }
            (Self::Error, _) => return Err(raise(arguments)),
            (Self::ToNumber, [value, rest @ ..]) => to_number(value, rest.first())?,
            (Self::ToString, [value, ..]) => to_string(value)?,
            (Self::Type, [value, ..]) => Value::text(value.kind()),
            (Self::Call, _) => match command(arguments, run_command) {
                Reply::Error(error) => return Err(Problem::Failed(error)),
                reply => reply.into(),
            },
            (Self::ProtectedCall, _) => command(arguments, run_command).into(),
            (Self::StatusReply, [text @ Value::Text(_)]) => Table::Status(text.clone()).into(),
            (Self::ErrorReply, [Value::Text(text)]) => error_reply(message(text)?).into(),
            (Self::StatusReply | Self::ErrorReply, _) => {
                Reply::error("wrong number or type of arguments").into()
            }
            (Self::ReplicateCommands, _) => Value::Bool(true),
            (Self::Unpack | Self::Log | Self::ToNumber | Self::ToString | Self::Type, _) => {
                return Err(Problem::failed("a function has too few arguments"));
            }
        };
        Ok(vec![result])
    }
}

/// Converts an optional argument. Returns `None` if it is missing or nil.
fn optional_integer(argument: Option<&Value>) -> Result<Option<i32>, Problem> {
    argument
        .filter(|value| !value.is_nil())
        .map(|value| number::truncate(value.require_number()?))
        .transpose()
}

fn unpack(list: &Table, range: &[Value]) -> Result<Vec<Value>, Problem> {
    let first = optional_integer(range.first())?.unwrap_or(1);
    let last = optional_integer(range.get(1))?.map_or_else(|| list.length(), Ok)?;
    if i64::from(last) - i64::from(first) >= MAX_UNPACKED {
        let what = format!("`unpack` of more than {MAX_UNPACKED} items");
        return Err(Problem::unsupported(what));
    }
    Ok((first..=last).map(|index| list.item(index)).collect())
}

fn to_number(value: &Value, base: Option<&Value>) -> Result<Value, Problem> {
    let number = match optional_integer(base)? {
        None | Some(10) => value.to_number()?,
        Some(base @ 2..=36) => number::parse_in_base(&value.require_text()?, base.unsigned_abs()),
        Some(_) => return Err(Problem::failed("the base must be between 2 and 36")),
    };
    Ok(number.map_or(Value::Nil, Value::Number))
}

fn to_string(value: &Value) -> Result<Value, Problem> {
    match value {
        Value::Nil => Ok(Value::text("nil")),
        Value::Bool(is_true) => Ok(Value::text(is_true.to_string())),
        _ => value
            .to_text()
            .map(Value::Text)
            .ok_or_else(|| Problem::unsupported(format!("`tostring` of a {}", value.kind()))),
    }
}

fn raise(arguments: &[Value]) -> Problem {
    match arguments {
        [Value::Text(text)] => Problem::failed(String::from_utf8_lossy(text)),
        _ => Problem::unsupported("`error` with anything but one string"),
    }
}

fn command(arguments: &[Value], run_command: &mut RunCommand<'_>) -> Reply {
    let words: Option<Vec<_>> = arguments
        .iter()
        .map(|argument| match argument {
            Value::Number(value) => Some(number::to_argument(*value).into_bytes()),
            _ => argument.to_text(),
        })
        .collect();
    match words {
        Some(words) => run_command(words),
        None => Reply::error("commands take strings and numbers"),
    }
}

/// The first word is the error's code. A text of only one word gets the code `ERR`.
fn error_reply(text: &str) -> Reply {
    let text = text.strip_prefix('-').unwrap_or(text);
    let (code, rest) = text.split_once(' ').unwrap_or(("ERR", text));
    Reply::Error(format!("{code} {}", rest.trim_matches(['\r', '\n'])))
}
