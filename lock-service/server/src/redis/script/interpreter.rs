//! Executes the syntax tree that `parser` has built.

use std::cmp::Ordering;

use derive_more::From;

use super::ScriptError;
use super::parser::{Block, Expression, Statement};
use super::value::Value;
use crate::redis::protocol::Reply;

/// How many statements and expressions the scripts of one command may evaluate. This takes a few milliseconds. The
/// limit also bounds the memory of the scripts, because texts and lists cost steps.
const MAX_STEPS: usize = 20_000;
/// How many variables can exist at once. Each use of a variable searches them all. Lua has the same limit.
const MAX_VARIABLES: usize = 200;
/// Bytes of text that cost one step.
const BYTES_PER_STEP: usize = 16;

/// Why a block did not run to its end.
#[derive(From)]
enum Stop {
    Break,
    Return(Value),
    #[from]
    Error(ScriptError),
}

struct Interpreter<'a> {
    call: &'a mut dyn FnMut(Vec<Vec<u8>>) -> Reply,
    /// The variables of the innermost block come last. An assignment to an unknown name is an error, as in Redis.
    variables: Vec<(String, Value)>,
    steps: &'a mut usize,
    line: usize,
}

pub fn run(
    block: &Block,
    keys: &[Vec<u8>],
    arguments: &[Vec<u8>],
    steps: &mut usize,
    call: &mut dyn FnMut(Vec<Vec<u8>>) -> Reply,
) -> Result<Value, ScriptError> {
    let list = |texts: &[Vec<u8>]| Value::List(texts.iter().cloned().map(Value::Text).collect());
    let mut interpreter = Interpreter {
        call,
        variables: vec![
            ("KEYS".to_owned(), list(keys)),
            ("ARGV".to_owned(), list(arguments)),
        ],
        steps,
        line: 1,
    };
    match interpreter.block(block) {
        Ok(()) | Err(Stop::Break) => Ok(Value::Nil),
        Err(Stop::Return(value)) => Ok(value),
        Err(Stop::Error(error)) => Err(error),
    }
}

impl Interpreter<'_> {
    fn fail<T>(&self, problem: impl Into<String>) -> Result<T, ScriptError> {
        Err(ScriptError::at(self.line, problem))
    }

    fn count_steps(&mut self, cost: usize) -> Result<(), ScriptError> {
        *self.steps = self.steps.saturating_add(cost);
        if *self.steps > MAX_STEPS {
            return self.fail("the script runs for too long; this port is for locks");
        }
        Ok(())
    }

    /// Counts steps for the memory of a value that is copied or created.
    fn count_memory(&mut self, value: &Value) -> Result<(), ScriptError> {
        match value {
            Value::Text(text) => self.count_steps(text.len() / BYTES_PER_STEP),
            Value::Status(text) | Value::Error(text) => {
                self.count_steps(text.len() / BYTES_PER_STEP)
            }
            Value::List(items) => {
                self.count_steps(items.len())?;
                items.iter().try_for_each(|item| self.count_memory(item))
            }
            Value::Nil | Value::Bool(_) | Value::Number(_) => Ok(()),
        }
    }

    /// Runs a block with its own variables.
    fn block(&mut self, block: &Block) -> Result<(), Stop> {
        let outside = self.variables.len();
        let ended = block.iter().try_for_each(|(statement, line)| {
            self.line = *line;
            self.count_steps(1)?;
            self.statement(statement)
        });
        self.variables.truncate(outside);
        ended
    }

    fn statement(&mut self, statement: &Statement) -> Result<(), Stop> {
        match statement {
            Statement::Local(names, expressions) => {
                let values = self
                    .eval_all(expressions)?
                    .into_iter()
                    .chain(std::iter::repeat(Value::Nil));
                self.count_steps(names.len())?;
                self.variables.extend(names.iter().cloned().zip(values));
                if self.variables.len() > MAX_VARIABLES {
                    self.fail(format!("more than {MAX_VARIABLES} variables"))?;
                }
            }
            Statement::Assign(name, expression) => {
                let value = self.eval(expression)?;
                let mut variables = self.variables.iter_mut().rev();
                match variables.find(|(known, _)| known == name) {
                    Some((_, variable)) => *variable = value,
                    None => self.fail(format!("`{name}` is not declared with `local`"))?,
                }
            }
            Statement::If(branches) => {
                for (condition, block) in branches {
                    if self.eval(condition)?.is_true() {
                        return self.block(block);
                    }
                }
            }
            Statement::While(condition, block) => {
                while self.eval(condition)?.is_true() && self.iterate([], block)? {}
            }
            Statement::For(name, [from, to, by], block) => {
                let (mut at, to, by) = (self.number(from)?, self.number(to)?, self.number(by)?);
                while ((by > 0.0 && at <= to) || (by < 0.0 && at >= to))
                    && self.iterate([(name, Value::Number(at))], block)?
                {
                    at += by;
                }
            }
            Statement::ForEach([index, item], list, block) => {
                let Value::List(items) = self.eval(list)? else {
                    return self.fail("`ipairs` needs a list")?;
                };
                for (number, value) in (1_u32..).zip(items) {
                    let number = Value::Number(f64::from(number));
                    if !self.iterate([(index, number), (item, value)], block)? {
                        break;
                    }
                }
            }
            Statement::Return(expression) => return Err(Stop::Return(self.eval(expression)?)),
            Statement::Break => return Err(Stop::Break),
            Statement::Call(call) => drop(self.eval(call)?),
        }
        Ok(())
    }

    /// Runs the block of a loop once, with the loop's variables. Returns whether the loop continues.
    fn iterate<const N: usize>(
        &mut self,
        variables: [(&String, Value); N],
        block: &Block,
    ) -> Result<bool, Stop> {
        // Setting the variables costs a step, if there are any.
        self.count_steps(N.min(1))?;
        let outside = self.variables.len();
        let variables = variables.map(|(name, value)| (name.clone(), value));
        self.variables.extend(variables);
        let ended = self.block(block);
        self.variables.truncate(outside);
        match ended {
            Ok(()) => Ok(true),
            Err(Stop::Break) => Ok(false),
            Err(stop) => Err(stop),
        }
    }

    fn eval_all(&mut self, expressions: &[Expression]) -> Result<Vec<Value>, ScriptError> {
        let mut values = Vec::with_capacity(expressions.len());
        for expression in expressions {
            match (expression, self.eval(expression)?) {
                (Expression::Call(function, _), Value::List(items)) if function == "unpack" => {
                    values.extend(items);
                }
                (_, value) => values.push(value),
            }
        }
        Ok(values)
    }

    fn number(&mut self, expression: &Expression) -> Result<f64, ScriptError> {
        let value = self.eval(expression)?;
        match value.number() {
            Some(number) => Ok(number),
            None => self.fail(format!("a {} where a number is needed", value.kind())),
        }
    }

    fn eval(&mut self, expression: &Expression) -> Result<Value, ScriptError> {
        self.count_steps(1)?;
        let value = match expression {
            Expression::Constant(value) => value.clone(),
            Expression::Name(name) => {
                let mut variables = self.variables.iter().rev();
                match variables.find(|(known, _)| known == name) {
                    Some((_, value)) => value.clone(),
                    None => return self.fail(format!("`{name}` is not supported")),
                }
            }
            Expression::List(items) => Value::List(self.eval_all(items)?),
            Expression::Item(list, index) => {
                let (list, index) = (self.eval(list)?, self.eval(index)?);
                self.item(list, &index)?
            }
            Expression::Binary(operator @ ("and" | "or"), one, other) => match self.eval(one)? {
                value if value.is_true() == (*operator == "or") => value,
                _ => self.eval(other)?,
            },
            Expression::Unary("not", operand) => Value::Bool(!self.eval(operand)?.is_true()),
            Expression::Unary("-", operand) => Value::Number(-self.number(operand)?),
            Expression::Unary(_, operand) => match self.eval(operand)? {
                Value::Text(text) => length(text.len()),
                Value::List(items) => length(items.len()),
                value => return self.fail(format!("a {} has no length", value.kind())),
            },
            Expression::Binary(operator, one, other) => {
                let (one, other) = (self.eval(one)?, self.eval(other)?);
                self.binary(operator, &one, &other)?
            }
            Expression::Call(function, arguments) => {
                let arguments = self.eval_all(arguments)?;
                self.call_function(function, arguments)?
            }
        };
        self.count_memory(&value)?;
        Ok(value)
    }

    fn item(&self, list: Value, index: &Value) -> Result<Value, ScriptError> {
        match (list, index) {
            (Value::List(mut items), Value::Number(number)) => {
                #[expect(
                    clippy::cast_possible_truncation,
                    clippy::cast_sign_loss,
                    reason = "a number that is not a valid index is out of bounds"
                )]
                let at = (*number as usize).wrapping_sub(1);
                Ok(if at < items.len() && number.fract() == 0.0 {
                    items.swap_remove(at)
                } else {
                    Value::Nil
                })
            }
            (Value::Status(text), Value::Text(field)) if field == b"ok" => {
                Ok(Value::Text(text.into_bytes()))
            }
            (Value::Error(text), Value::Text(field)) if field == b"err" => {
                Ok(Value::Text(text.into_bytes()))
            }
            (Value::List(_) | Value::Status(_) | Value::Error(_), _) => Ok(Value::Nil),
            (value, _) => self.fail(format!("a {} has no items", value.kind())),
        }
    }

    fn binary(&self, operator: &str, one: &Value, other: &Value) -> Result<Value, ScriptError> {
        let compare = |is_met: fn(Ordering) -> bool| {
            let order = match (one, other) {
                (Value::Number(one), Value::Number(other)) => one.partial_cmp(other),
                (Value::Text(one), Value::Text(other)) => Some(one.cmp(other)),
                _ => None,
            };
            match order {
                Some(order) => Ok(Value::Bool(is_met(order))),
                None => self.fail(format!(
                    "cannot compare {} with {}",
                    one.kind(),
                    other.kind()
                )),
            }
        };
        match operator {
            "==" => return Ok(Value::Bool(one == other)),
            "~=" => return Ok(Value::Bool(one != other)),
            "<" => return compare(Ordering::is_lt),
            ">" => return compare(Ordering::is_gt),
            "<=" => return compare(Ordering::is_le),
            ">=" => return compare(Ordering::is_ge),
            ".." => {
                return match (one.text(), other.text()) {
                    (Some(one), Some(other)) => Ok(Value::Text([one, other].concat())),
                    _ => self.fail(format!("cannot join {} and {}", one.kind(), other.kind())),
                };
            }
            _ => {}
        }
        let (Some(one), Some(other)) = (one.number(), other.number()) else {
            return self.fail(format!("`{operator}` needs numbers"));
        };
        Ok(Value::Number(match operator {
            "+" => one + other,
            "-" => one - other,
            "*" => one * other,
            "/" => one / other,
            _ => one - (one / other).floor() * other,
        }))
    }

    fn call_function(&mut self, name: &str, arguments: Vec<Value>) -> Result<Value, ScriptError> {
        let mut values = arguments.into_iter();
        let mut first = || values.next().unwrap_or(Value::Nil);
        Ok(match name {
            "redis.call" | "redis.pcall" => {
                let Some(words) = values.map(|it| it.argument()).collect::<Option<Vec<_>>>() else {
                    return self.fail("commands take strings and numbers");
                };
                match (self.call)(words) {
                    Reply::Error(error) if name == "redis.call" => return self.fail(error),
                    reply => reply.into(),
                }
            }
            "redis.status_reply" => Value::Status(lossy_text(&first())),
            "redis.error_reply" => Value::Error(lossy_text(&first())),
            "redis.log" | "redis.replicate_commands" => Value::Nil,
            "tonumber" => first().number().map_or(Value::Nil, Value::Number),
            "tostring" => match first() {
                Value::Nil => Value::Text(b"nil".to_vec()),
                Value::Bool(is_true) => Value::Text(is_true.to_string().into_bytes()),
                value => value.text().map_or(Value::Nil, Value::Text),
            },
            "type" => Value::Text(first().kind().as_bytes().to_vec()),
            "unpack" => first(),
            _ => return self.fail(format!("the function `{name}` is not supported")),
        })
    }
}

fn length(length: usize) -> Value {
    Value::Number(f64::from(u32::try_from(length).unwrap_or(u32::MAX)))
}

fn lossy_text(value: &Value) -> String {
    String::from_utf8_lossy(&value.text().unwrap_or_default()).into_owned()
}
