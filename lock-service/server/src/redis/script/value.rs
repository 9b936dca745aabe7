//! Represents the values of a script, and converts them from and to replies.

use std::sync::Arc;

use super::super::protocol::Reply;
use super::library::{self, Function};
use super::{Problem, before_zero, number};

/// Lua rounds up the room for a longer list, and the length of a list with holes depends on that room.
const MAX_ITEMS_WITH_HOLES: usize = 16;

#[derive(Clone, Debug)]
pub enum Value {
    Nil,
    Bool(bool),
    Number(f64),
    Text(Vec<u8>),
    Table(Arc<Table>),
    Function(Function),
    /// The table `redis`.
    Redis,
}

#[derive(Debug)]
pub enum Table {
    List(Vec<Value>),
    /// A table with only the field `ok`.
    Status(Value),
    /// A table with only the field `err`.
    Error(Value),
}

impl Table {
    /// Returns the values with the indexes 1, 2 and so on. Some can be nil.
    pub fn items(&self) -> &[Value] {
        match self {
            Self::List(items) => items,
            Self::Status(_) | Self::Error(_) => &[],
        }
    }

    pub fn item(&self, index: i32) -> Value {
        usize::try_from(index)
            .ok()
            .and_then(|index| self.items().get(index.checked_sub(1)?))
            .map_or(Value::Nil, Value::clone)
    }

    /// Returns `#table`. If the last item is nil, Lua bisects the list to find an item that is followed by nil.
    pub fn length(&self) -> Result<i32, Problem> {
        let items = self.items();
        let has_holes = items.iter().any(Value::is_nil);
        if has_holes && items.len() > MAX_ITEMS_WITH_HOLES {
            let what =
                format!("the length of a list of over {MAX_ITEMS_WITH_HOLES} items with nil");
            return Err(Problem::unsupported(what));
        }
        let mut length = items.len();
        if items.last().is_some_and(Value::is_nil) {
            let mut missing = std::mem::take(&mut length);
            while missing - length > 1 {
                let middle = length.midpoint(missing);
                if items[middle - 1].is_nil() {
                    missing = middle;
                } else {
                    length = middle;
                }
            }
        }
        Ok(i32::try_from(length).unwrap_or(i32::MAX))
    }

    fn to_reply(&self) -> Result<Reply, Problem> {
        Ok(match self {
            Self::Status(Value::Text(text)) => Reply::Status(message(text)?.to_owned()),
            Self::Error(Value::Text(text)) => {
                Reply::Error(message(text)?.trim_end_matches(['\r', '\n']).to_owned())
            }
            _ => Reply::Array(
                self.items()
                    .iter()
                    .take_while(|item| !item.is_nil())
                    .map(Value::to_reply)
                    .collect::<Result<_, _>>()?,
            ),
        })
    }
}

/// Returns the text of a status or an error.
pub fn message(text: &[u8]) -> Result<&str, Problem> {
    std::str::from_utf8(before_zero(text))
        .map_err(|_| Problem::unsupported("a status or an error that is not UTF-8"))
}

impl Value {
    pub fn text(text: impl Into<Vec<u8>>) -> Self {
        Self::Text(text.into())
    }

    pub fn is_nil(&self) -> bool {
        matches!(self, Self::Nil)
    }

    /// Everything but `nil` and `false` is true.
    pub fn is_true(&self) -> bool {
        !matches!(self, Self::Nil | Self::Bool(false))
    }

    /// Returns the value as a number, if it is a number or a text that contains one.
    pub fn to_number(&self) -> Result<Option<f64>, Problem> {
        match self {
            Self::Number(number) => Ok(Some(*number)),
            Self::Text(text) => number::parse(text),
            _ => Ok(None),
        }
    }

    pub fn require_number(&self) -> Result<f64, Problem> {
        self.to_number()?.ok_or_else(|| self.mismatch("a number"))
    }

    /// Returns the value as text, if it is a text or a number.
    pub fn to_text(&self) -> Option<Vec<u8>> {
        match self {
            Self::Text(text) => Some(text.clone()),
            Self::Number(value) => Some(number::to_text(*value).into_bytes()),
            _ => None,
        }
    }

    pub fn require_text(&self) -> Result<Vec<u8>, Problem> {
        self.to_text().ok_or_else(|| self.mismatch("a string"))
    }

    pub fn require_table(&self) -> Result<&Table, Problem> {
        match self {
            Self::Table(table) => Ok(table),
            Self::Redis => Err(Problem::unsupported("`redis` as a list")),
            _ => Err(self.mismatch("a table")),
        }
    }

    pub fn mismatch(&self, needed: &str) -> Problem {
        Problem::failed(format!("a {} where {needed} is needed", self.kind()))
    }

    pub fn kind(&self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Bool(_) => "boolean",
            Self::Number(_) => "number",
            Self::Text(_) => "string",
            Self::Table(_) | Self::Redis => "table",
            Self::Function(_) => "function",
        }
    }

    /// Returns `self[index]`.
    pub fn get(&self, index: &Self) -> Result<Self, Problem> {
        match (self, index) {
            (Self::Table(table), _) => Ok(match (&**table, index) {
                (Table::Status(value), Self::Text(field)) if field == b"ok" => value.clone(),
                (Table::Error(value), Self::Text(field)) if field == b"err" => value.clone(),
                (_, Self::Number(index)) if index.fract() == 0.0 => {
                    number::truncate(*index).map_or(Self::Nil, |index| table.item(index))
                }
                _ => Self::Nil,
            }),
            (Self::Redis, Self::Text(field)) => library::field_of_redis(field),
            (Self::Text(_), Self::Text(field)) => library::field_of_string(field),
            (Self::Redis | Self::Text(_), _) => Ok(Self::Nil),
            _ => Err(self.mismatch("a table")),
        }
    }

    pub fn to_reply(&self) -> Result<Reply, Problem> {
        Ok(match self {
            Self::Nil | Self::Bool(false) | Self::Function(_) => Reply::Nil,
            Self::Bool(true) => Reply::Integer(1),
            Self::Number(value) => Reply::Integer(number::truncate(*value)?),
            Self::Text(text) => Reply::Bulk(text.clone()),
            Self::Table(_) | Self::Redis => self.require_table()?.to_reply()?,
        })
    }
}

/// Lua's `==`. A table is equal only to itself.
impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Nil, Self::Nil) | (Self::Redis, Self::Redis) => true,
            (Self::Bool(one), Self::Bool(other)) => one == other,
            (Self::Number(one), Self::Number(other)) => one == other,
            (Self::Text(one), Self::Text(other)) => one == other,
            (Self::Table(one), Self::Table(other)) => Arc::ptr_eq(one, other),
            (Self::Function(one), Self::Function(other)) => one == other,
            _ => false,
        }
    }
}

impl From<Table> for Value {
    fn from(table: Table) -> Self {
        Self::Table(Arc::new(table))
    }
}

impl From<Reply> for Value {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Nil | Reply::NilArray => Self::Bool(false),
            #[expect(
                clippy::cast_precision_loss,
                reason = "fencing tokens and times are below 2^53"
            )]
            Reply::Integer(number) => Self::Number(number as f64),
            Reply::Bulk(bytes) => Self::Text(bytes),
            Reply::Status(status) => Table::Status(Self::text(status)).into(),
            Reply::Error(error) => Table::Error(Self::text(error)).into(),
            Reply::Array(items) | Reply::Push(items) | Reply::Batch(items) => {
                Table::List(items.into_iter().map(Self::from).collect()).into()
            }
            Reply::Map(pairs) => Table::List(
                pairs
                    .into_iter()
                    .flat_map(|(key, value)| [Self::text(key), value.into()])
                    .collect(),
            )
            .into(),
        }
    }
}
