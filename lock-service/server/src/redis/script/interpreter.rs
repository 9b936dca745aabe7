//! Executes the syntax tree that `parser` has built.

use std::cmp::Ordering;

use derive_more::From;

use super::parser::{Block, Call, Expression, Statement};
use super::value::{Table, Value};
use super::{Problem, RunCommand, ScriptError, library};
use crate::redis::protocol::Reply;

/// How many statements and expressions the scripts of one command may evaluate. This takes a few milliseconds. The
/// limit also bounds the memory of the scripts and the depth of their tables, because texts and tables cost steps.
const MAX_STEPS: usize = 40_000;
/// How many variables can exist at once. Each use of a variable searches them all. Lua has the same limit.
const MAX_VARIABLES: usize = 200;
/// Bytes of text that cost one step.
const BYTES_PER_STEP: usize = 16;
/// Items of a list that cost one step when they are only looked at.
const ITEMS_PER_STEP: usize = 64;

/// Why a block did not run to its end.
#[derive(From)]
enum Stop {
    Break,
    Return(Value),
    #[from]
    Problem(Problem),
}

struct Interpreter<'a, 'b> {
    run_command: &'a mut RunCommand<'b>,
    keys: Value,
    arguments: Value,
    /// The local variables. Those of the innermost block come last.
    variables: Vec<(&'a str, Value)>,
    steps: &'a mut usize,
    line: usize,
}

pub fn run(
    block: &Block,
    keys: &[Vec<u8>],
    arguments: &[Vec<u8>],
    steps: &mut usize,
    run_command: &mut RunCommand<'_>,
) -> Result<Reply, ScriptError> {
    let list = |texts: &[Vec<u8>]| Table::List(texts.iter().cloned().map(Value::Text).collect());
    let mut interpreter = Interpreter {
        run_command,
        keys: list(keys).into(),
        arguments: list(arguments).into(),
        variables: Vec::new(),
        steps,
        line: 1,
    };
    let reply = match interpreter.block(block) {
        Ok(()) | Err(Stop::Break) => Ok(Reply::Nil),
        Err(Stop::Return(value)) => value.to_reply(),
        Err(Stop::Problem(problem)) => Err(problem),
    };
    reply.map_err(|problem| ScriptError {
        line: interpreter.line,
        problem,
    })
}

impl<'a> Interpreter<'a, '_> {
    fn count_steps(&mut self, cost: usize) -> Result<(), Problem> {
        *self.steps = self.steps.saturating_add(cost);
        if *self.steps > MAX_STEPS {
            return Err(Problem::unsupported("a script that runs for too long"));
        }
        Ok(())
    }

    /// Counts steps for the memory of a value. A table that is used several times counts each time, as in a reply.
    fn count_memory(&mut self, value: &Value) -> Result<(), Problem> {
        match value {
            Value::Text(text) => self.count_steps(text.len() / BYTES_PER_STEP),
            Value::Table(table) => match &**table {
                Table::List(items) => self.count_memory_of_all(items),
                Table::Status(field) | Table::Error(field) => {
                    self.count_memory_of_all(std::slice::from_ref(field))
                }
            },
            _ => Ok(()),
        }
    }

    fn count_memory_of_all(&mut self, values: &[Value]) -> Result<(), Problem> {
        self.count_steps(values.len())?;
        values.iter().try_for_each(|value| self.count_memory(value))
    }

    /// Runs a block with its own variables.
    fn block(&mut self, block: &'a Block) -> Result<(), Stop> {
        let outside = self.variables.len();
        let ended = block.iter().try_for_each(|(statement, line)| {
            self.line = *line;
            self.count_steps(1)?;
            self.statement(statement)
        });
        self.variables.truncate(outside);
        ended
    }

    fn statement(&mut self, statement: &'a Statement) -> Result<(), Stop> {
        match statement {
            Statement::Local(names, expressions) => {
                let values = self
                    .eval_all(expressions)?
                    .into_iter()
                    .chain(std::iter::repeat(Value::Nil));
                self.count_steps(names.len())?;
                self.variables
                    .extend(names.iter().map(String::as_str).zip(values));
                if self.variables.len() > MAX_VARIABLES {
                    let what = format!("a script with more than {MAX_VARIABLES} variables");
                    return Err(Problem::unsupported(what).into());
                }
            }
            // Redis lets no script set a global name.
            Statement::Assign(name, expression) => {
                let value = self.eval(expression)?;
                *self.local(name).ok_or_else(|| library::undeclared(name))? = value;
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
            Statement::For(name, range, block) => self.numeric_for(name, range, block)?,
            Statement::ForEach(names, call, block) => self.for_each(names, call, block)?,
            Statement::Return(expressions) => {
                return Err(Stop::Return(first(self.eval_all(expressions)?)));
            }
            Statement::Break => return Err(Stop::Break),
            Statement::Call(call) => drop(self.call(call)?),
        }
        Ok(())
    }

    fn numeric_for(
        &mut self,
        name: &'a str,
        [from, to, by]: &[Expression; 3],
        block: &'a Block,
    ) -> Result<(), Stop> {
        let (from, to, by) = (self.eval(from)?, self.eval(to)?, self.eval(by)?);
        let (from, to, by) = (
            from.require_number()?,
            to.require_number()?,
            by.require_number()?,
        );
        // Lua begins one step early, which can round the first value.
        let mut at = from - by;
        loop {
            at += by;
            let is_in_range = if by > 0.0 { at <= to } else { at >= to };
            if !is_in_range || !self.iterate([(name, Value::Number(at))], block)? {
                return Ok(());
            }
        }
    }

    /// `ipairs` ends at the first nil, and `pairs` skips it.
    fn for_each(
        &mut self,
        [index, item]: &'a [String; 2],
        (function, arguments): &(&str, Vec<Expression>),
        block: &'a Block,
    ) -> Result<(), Stop> {
        if self.local(function).is_some() {
            return Err(Problem::unsupported(format!("a loop over a local `{function}`")).into());
        }
        let table = first(self.eval_all(arguments)?);
        let table = table.require_table()?;
        let is_pairs = *function == "pairs";
        if is_pairs && !matches!(table, Table::List(_)) {
            return Err(Problem::unsupported("`pairs` of a status or an error").into());
        }
        for (number, value) in (1_u32..).zip(table.items()) {
            let goes_on = if value.is_nil() {
                self.count_steps(1)?;
                is_pairs
            } else {
                let (number, value) = (Value::Number(number.into()), self.counted(value.clone())?);
                self.iterate([(index, number), (item, value)], block)?
            };
            if !goes_on {
                break;
            }
        }
        Ok(())
    }

    /// Runs the block of a loop once, with the loop's variables. Returns whether the loop continues.
    fn iterate<const N: usize>(
        &mut self,
        variables: [(&'a str, Value); N],
        block: &'a Block,
    ) -> Result<bool, Stop> {
        // Setting the variables costs a step, if there are any.
        self.count_steps(N.min(1))?;
        let outside = self.variables.len();
        self.variables.extend(variables);
        let ended = self.block(block);
        self.variables.truncate(outside);
        match ended {
            Ok(()) => Ok(true),
            Err(Stop::Break) => Ok(false),
            Err(stop) => Err(stop),
        }
    }

    fn local(&mut self, name: &str) -> Option<&mut Value> {
        self.variables
            .iter_mut()
            .rfind(|(known, _)| *known == name)
            .map(|(_, value)| value)
    }

    fn variable(&mut self, name: &str) -> Result<Value, Problem> {
        match (self.local(name), name) {
            (Some(value), _) => Ok(value.clone()),
            (None, "KEYS") => Ok(self.keys.clone()),
            (None, "ARGV") => Ok(self.arguments.clone()),
            (None, _) => library::global(name),
        }
    }

    /// Evaluates a list of expressions. A call at its end gives all its results, and every other expression one value.
    fn eval_all(&mut self, expressions: &[Expression]) -> Result<Vec<Value>, Problem> {
        let mut values = Vec::with_capacity(expressions.len());
        for (number, expression) in (1..).zip(expressions) {
            match expression {
                Expression::Call(call) if number == expressions.len() => {
                    values.extend(self.call(call)?);
                }
                _ => values.push(self.eval(expression)?),
            }
        }
        Ok(values)
    }

    fn eval(&mut self, expression: &Expression) -> Result<Value, Problem> {
        self.count_steps(1)?;
        let value = match expression {
            Expression::Constant(value) => Ok(value.clone()),
            Expression::Name(name) => self.variable(name),
            Expression::Parentheses(inner) => return self.eval(inner),
            Expression::Call(call) => return self.call(call).map(first),
            Expression::List(items) => self.new_table(|it| it.eval_all(items).map(Table::List)),
            Expression::Status(field) => self.new_table(|it| it.eval(field).map(Table::Status)),
            Expression::Error(field) => self.new_table(|it| it.eval(field).map(Table::Error)),
            Expression::Item(table, index) => self.binary("[]", table, index),
            Expression::Unary(operator, operand) => self.unary(operator, operand),
            Expression::Binary(operator, one, other) => self.binary(operator, one, other),
        };
        self.counted(value?)
    }

    /// Counts steps for a value that was copied. Only a text is really copied.
    fn counted(&mut self, value: Value) -> Result<Value, Problem> {
        if let Value::Text(_) = value {
            self.count_memory(&value)?;
        }
        Ok(value)
    }

    fn new_table(
        &mut self,
        build: impl FnOnce(&mut Self) -> Result<Table, Problem>,
    ) -> Result<Value, Problem> {
        let table = build(self)?.into();
        self.count_memory(&table)?;
        Ok(table)
    }

    fn call(&mut self, call: &Call) -> Result<Vec<Value>, Problem> {
        let function = self.eval(&call.function)?;
        let arguments = self.eval_all(&call.arguments)?;
        let Value::Function(function) = function else {
            return Err(function.mismatch("a function"));
        };
        if let Some(Value::Table(table)) = arguments.first() {
            self.count_steps(table.items().len() / ITEMS_PER_STEP)?;
        }
        let results = function.call(&arguments, self.run_command)?;
        self.count_memory_of_all(&results)?;
        Ok(results)
    }

    fn unary(&mut self, operator: &str, operand: &Expression) -> Result<Value, Problem> {
        Ok(match (operator, self.eval(operand)?) {
            ("not", value) => Value::Bool(!value.is_true()),
            ("-", value) => Value::Number(-value.require_number()?),
            (_, Value::Text(text)) => {
                Value::Number(u32::try_from(text.len()).unwrap_or(u32::MAX).into())
            }
            (_, value) => {
                let table = value.require_table()?;
                self.count_steps(table.items().len() / ITEMS_PER_STEP)?;
                Value::Number(table.length()?.into())
            }
        })
    }

    fn binary(
        &mut self,
        operator: &str,
        one: &Expression,
        other: &Expression,
    ) -> Result<Value, Problem> {
        let one = self.eval(one)?;
        match operator {
            "and" if !one.is_true() => Ok(one),
            "or" if one.is_true() => Ok(one),
            "and" | "or" => self.eval(other),
            _ => apply(operator, &one, &self.eval(other)?),
        }
    }
}

fn first(values: Vec<Value>) -> Value {
    values.into_iter().next().unwrap_or(Value::Nil)
}

fn apply(operator: &str, one: &Value, other: &Value) -> Result<Value, Problem> {
    let compare = |is_met: fn(Ordering) -> bool| match (one, other) {
        (Value::Number(one), Value::Number(other)) => {
            Ok(Value::Bool(one.partial_cmp(other).is_some_and(is_met)))
        }
        (Value::Text(one), Value::Text(other)) => Ok(Value::Bool(is_met(one.cmp(other)))),
        _ => Err(Problem::failed(format!(
            "cannot compare {} with {}",
            one.kind(),
            other.kind()
        ))),
    };
    let compute = |result: fn(f64, f64) -> f64| {
        let (one, other) = (one.require_number()?, other.require_number()?);
        Ok(Value::Number(result(one, other)))
    };
    match operator {
        "[]" => one.get(other),
        "==" => Ok(Value::Bool(one == other)),
        "~=" => Ok(Value::Bool(one != other)),
        "<" => compare(Ordering::is_lt),
        ">" => compare(Ordering::is_gt),
        "<=" => compare(Ordering::is_le),
        ">=" => compare(Ordering::is_ge),
        ".." => Ok(Value::Text(
            [one.require_text()?, other.require_text()?].concat(),
        )),
        "+" => compute(|one, other| one + other),
        "-" => compute(|one, other| one - other),
        "*" => compute(|one, other| one * other),
        "/" => compute(|one, other| one / other),
        _ => compute(|one, other| one - (one / other).floor() * other),
    }
}
