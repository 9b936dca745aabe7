//! Parses a script into a syntax tree.

use super::ScriptError;
use super::lexer::{Token, is_name, tokens};
use super::value::Value;

/// Deeper nesting would exhaust the stack.
const MAX_DEPTH: usize = 60;
/// Each item of a chain like `a + b + c` or `a[1][2]` makes the tree deeper, so the script's length is limited too.
const MAX_TOKENS: usize = 2_000;

pub type Block = Vec<(Statement, usize)>;

#[derive(Debug)]
pub enum Statement {
    Local(Vec<String>, Vec<Expression>),
    Assign(String, Expression),
    /// Conditions with their blocks, in order. An `else` block and a `do … end` block get the condition `true`.
    If(Vec<(Expression, Block)>),
    While(Expression, Block),
    /// A numeric `for` loop. The three expressions are the first value, the last value and the step.
    For(String, [Expression; 3], Block),
    /// `for index, item in ipairs(list)`, also with `pairs`. The pair is this function and its arguments.
    ForEach([String; 2], (&'static str, Vec<Expression>), Block),
    Return(Vec<Expression>),
    Break,
    Call(Call),
}

#[derive(Debug)]
pub enum Expression {
    Constant(Value),
    Name(String),
    List(Vec<Expression>),
    /// `{ok = …}`.
    Status(Box<Expression>),
    /// `{err = …}`.
    Error(Box<Expression>),
    Item(Box<Expression>, Box<Expression>),
    Call(Call),
    /// Parentheses keep only the first result of a call.
    Parentheses(Box<Expression>),
    Unary(&'static str, Box<Expression>),
    Binary(&'static str, Box<Expression>, Box<Expression>),
}

#[derive(Debug)]
pub struct Call {
    pub function: Box<Expression>,
    pub arguments: Vec<Expression>,
}

const ALWAYS: Expression = Expression::Constant(Value::Bool(true));

/// Operators by precedence, the lowest first. All are left-associative, except `..`.
const OPERATORS: [&[&str]; 6] = [
    &["or"],
    &["and"],
    &["<", ">", "<=", ">=", "~=", "=="],
    &[".."],
    &["+", "-"],
    &["*", "/", "%"],
];

const KEYWORDS: [&str; 21] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local",
    "nil", "not", "or", "repeat", "return", "then", "true", "until", "while",
];

pub fn parse(script: &str) -> Result<Block, ScriptError> {
    let tokens = tokens(script)?;
    if let Some((_, line)) = tokens.get(MAX_TOKENS) {
        let problem = format!("more than {MAX_TOKENS} words and symbols");
        return Err(ScriptError::syntax(*line, problem));
    }
    let mut parser = Parser {
        tokens,
        at: 0,
        depth: 0,
        loops: 0,
    };
    let block = parser.block()?;
    match parser.peek() {
        Token::End => Ok(block),
        _ => Err(parser.unexpected("the end of the script")),
    }
}

struct Parser<'a> {
    tokens: Vec<(Token<'a>, usize)>,
    at: usize,
    depth: usize,
    /// How many loops surround the next token.
    loops: usize,
}

impl<'a> Parser<'a> {
    fn peek(&self) -> &Token<'a> {
        self.tokens
            .get(self.at)
            .map_or(&Token::End, |(token, _)| token)
    }

    fn line(&self) -> usize {
        let token = self.tokens.get(self.at).or(self.tokens.last());
        token.map_or(1, |(_, line)| *line)
    }

    /// Whether the next token is this keyword or symbol.
    fn is(&self, text: &str) -> bool {
        matches!(self.peek(), Token::Word(word) if *word == text)
    }

    fn take(&mut self, text: &str) -> bool {
        let is_it = self.is(text);
        self.at += usize::from(is_it);
        is_it
    }

    fn expect(&mut self, text: &str) -> Result<(), ScriptError> {
        if !self.take(text) {
            return Err(self.unexpected(&format!("`{text}`")));
        }
        Ok(())
    }

    fn unexpected(&self, expected: &str) -> ScriptError {
        let found = match self.peek() {
            Token::Word(word) => format!("`{word}`"),
            Token::Text(_) => "a string".to_owned(),
            Token::Number(number) => format!("`{number}`"),
            Token::End => "the end".to_owned(),
        };
        ScriptError::syntax(self.line(), format!("{found} where {expected} is expected"))
    }

    fn name(&mut self) -> Result<String, ScriptError> {
        match self.peek() {
            Token::Word(word) if is_name(word) && !KEYWORDS.contains(word) => {
                let name = (*word).to_owned();
                self.at += 1;
                Ok(name)
            }
            _ => Err(self.unexpected("a name")),
        }
    }

    fn nested<T>(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<T, ScriptError>,
    ) -> Result<T, ScriptError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            let why = "the script is nested too deeply";
            return Err(ScriptError::syntax(self.line(), why));
        }
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn is_end_of_block(&self) -> bool {
        let ends = ["end", "else", "elseif"].iter().any(|word| self.is(word));
        ends || *self.peek() == Token::End
    }

    fn block(&mut self) -> Result<Block, ScriptError> {
        self.nested(|parser| {
            let mut block = Vec::new();
            while !parser.is_end_of_block() {
                let line = parser.line();
                let statement = parser.statement()?;
                parser.take(";");
                let is_last = matches!(statement, Statement::Return(_) | Statement::Break);
                if is_last && !parser.is_end_of_block() {
                    return Err(parser.unexpected("the end of the block"));
                }
                block.push((statement, line));
            }
            Ok(block)
        })
    }

    fn do_block(&mut self) -> Result<Block, ScriptError> {
        self.expect("do")?;
        let block = self.block()?;
        self.expect("end")?;
        Ok(block)
    }

    fn loop_block(&mut self) -> Result<Block, ScriptError> {
        self.loops += 1;
        let block = self.do_block();
        self.loops -= 1;
        block
    }

    fn statement(&mut self) -> Result<Statement, ScriptError> {
        if self.take("local") {
            let mut names = vec![self.name()?];
            while self.take(",") {
                names.push(self.name()?);
            }
            let values = if self.take("=") {
                self.expressions()?
            } else {
                Vec::new()
            };
            return Ok(Statement::Local(names, values));
        }
        if self.take("if") {
            return self.if_statement();
        }
        if self.take("for") {
            return self.for_loop();
        }
        if self.take("while") {
            let condition = self.expression()?;
            return Ok(Statement::While(condition, self.loop_block()?));
        }
        if self.is("do") {
            return Ok(Statement::If(vec![(ALWAYS, self.do_block()?)]));
        }
        if self.loops > 0 && self.take("break") {
            return Ok(Statement::Break);
        }
        if self.take("return") {
            return Ok(Statement::Return(
                if self.is_end_of_block() || self.is(";") {
                    Vec::new()
                } else {
                    self.expressions()?
                },
            ));
        }
        match self.value_with_suffixes()? {
            Expression::Call(call) => Ok(Statement::Call(call)),
            Expression::Name(name) => {
                self.expect("=")?;
                Ok(Statement::Assign(name, self.expression()?))
            }
            _ => Err(self.unexpected("a statement")),
        }
    }

    fn if_statement(&mut self) -> Result<Statement, ScriptError> {
        let mut branches = Vec::new();
        loop {
            let condition = self.expression()?;
            self.expect("then")?;
            branches.push((condition, self.block()?));
            if self.take("elseif") {
                continue;
            }
            if self.take("else") {
                branches.push((ALWAYS, self.block()?));
            }
            self.expect("end")?;
            return Ok(Statement::If(branches));
        }
    }

    fn for_loop(&mut self) -> Result<Statement, ScriptError> {
        let first = self.name()?;
        if self.take("=") {
            let from = self.expression()?;
            self.expect(",")?;
            let to = self.expression()?;
            let step = if self.take(",") {
                self.expression()?
            } else {
                Expression::Constant(Value::Number(1.0))
            };
            return Ok(Statement::For(first, [from, to, step], self.loop_block()?));
        }
        self.expect(",")?;
        let second = self.name()?;
        self.expect("in")?;
        let Some(function) = ["ipairs", "pairs"].into_iter().find(|it| self.take(it)) else {
            return Err(self.unexpected("`ipairs`"));
        };
        let call = (function, self.arguments()?);
        Ok(Statement::ForEach(
            [first, second],
            call,
            self.loop_block()?,
        ))
    }

    fn expressions(&mut self) -> Result<Vec<Expression>, ScriptError> {
        let mut all = vec![self.expression()?];
        while self.take(",") {
            all.push(self.expression()?);
        }
        Ok(all)
    }

    fn expression(&mut self) -> Result<Expression, ScriptError> {
        self.nested(|parser| parser.binary(0))
    }

    fn binary(&mut self, level: usize) -> Result<Expression, ScriptError> {
        let Some(operators) = OPERATORS.get(level) else {
            return self.unary();
        };
        if *operators == [".."] {
            return self.concatenation(level);
        }
        let mut left = self.binary(level + 1)?;
        while let Some(operator) = operators.iter().find(|operator| self.is(operator)) {
            self.at += 1;
            let (one, other) = (Box::new(left), Box::new(self.binary(level + 1)?));
            left = Expression::Binary(operator, one, other);
        }
        Ok(left)
    }

    fn concatenation(&mut self, level: usize) -> Result<Expression, ScriptError> {
        let mut earlier = Vec::new();
        let mut last = self.binary(level + 1)?;
        while self.take("..") {
            earlier.push(last);
            last = self.binary(level + 1)?;
        }
        Ok(earlier.into_iter().rfold(last, |right, left| {
            Expression::Binary("..", Box::new(left), Box::new(right))
        }))
    }

    fn unary(&mut self) -> Result<Expression, ScriptError> {
        match ["not", "#", "-"].into_iter().find(|it| self.take(it)) {
            None => self.value(),
            Some(operator) => {
                let operand = self.nested(Self::unary)?;
                Ok(Expression::Unary(operator, Box::new(operand)))
            }
        }
    }

    /// Parses a name or an expression in parentheses, with its suffixes: `[index]`, `.field` and `(arguments)`.
    fn value_with_suffixes(&mut self) -> Result<Expression, ScriptError> {
        let mut value = if self.take("(") {
            let inner = self.expression()?;
            self.expect(")")?;
            Expression::Parentheses(Box::new(inner))
        } else {
            Expression::Name(self.name()?)
        };
        loop {
            value = if self.take("[") {
                let index = self.expression()?;
                self.expect("]")?;
                Expression::Item(Box::new(value), Box::new(index))
            } else if self.take(".") {
                let field = Expression::Constant(Value::text(self.name()?));
                Expression::Item(Box::new(value), Box::new(field))
            } else if self.is("(") {
                Expression::Call(Call {
                    function: Box::new(value),
                    arguments: self.arguments()?,
                })
            } else {
                return Ok(value);
            };
        }
    }

    fn arguments(&mut self) -> Result<Vec<Expression>, ScriptError> {
        let (_, line_of_function) = self.tokens[self.at - 1];
        if self.line() != line_of_function {
            let why = "the `(` of a call must be on the line of its function";
            return Err(ScriptError::syntax(self.line(), why));
        }
        self.expect("(")?;
        if self.take(")") {
            return Ok(Vec::new());
        }
        let arguments = self.expressions()?;
        self.expect(")")?;
        Ok(arguments)
    }

    /// Parses what follows `{`: a list, or one of the fields `ok` and `err`.
    fn table(&mut self) -> Result<Expression, ScriptError> {
        let table = if self.take_field("ok") {
            Expression::Status(Box::new(self.expression()?))
        } else if self.take_field("err") {
            Expression::Error(Box::new(self.expression()?))
        } else {
            let mut items = Vec::new();
            while !self.is("}") {
                items.push(self.expression()?);
                if !self.take(",") && !self.take(";") {
                    break;
                }
            }
            Expression::List(items)
        };
        self.expect("}")?;
        Ok(table)
    }

    /// Takes `name =`, if that comes next.
    fn take_field(&mut self, name: &str) -> bool {
        let is_field = matches!(self.tokens.get(self.at + 1), Some((Token::Word("="), _)));
        is_field && self.take(name) && self.take("=")
    }

    fn value(&mut self) -> Result<Expression, ScriptError> {
        if self.take("{") {
            return self.table();
        }
        let constant = match self.peek() {
            Token::Text(text) => Value::Text(text.clone()),
            Token::Number(number) => Value::Number(*number),
            _ if self.is("nil") => Value::Nil,
            _ if self.is("true") => Value::Bool(true),
            _ if self.is("false") => Value::Bool(false),
            _ => return self.value_with_suffixes(),
        };
        self.at += 1;
        Ok(Expression::Constant(constant))
    }
}
