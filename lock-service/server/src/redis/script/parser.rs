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
    /// `for index, item in ipairs(list)`, also with `pairs`.
    ForEach([String; 2], Expression, Block),
    Return(Expression),
    Break,
    Call(Expression),
}

#[derive(Debug)]
pub enum Expression {
    Constant(Value),
    Name(String),
    List(Vec<Expression>),
    Item(Box<Expression>, Box<Expression>),
    /// `tonumber(…)` or `redis.call(…)`.
    Call(String, Vec<Expression>),
    Unary(&'static str, Box<Expression>),
    Binary(&'static str, Box<Expression>, Box<Expression>),
}

const ALWAYS: Expression = Expression::Constant(Value::Bool(true));

/// Operators by precedence, the lowest first. All are parsed as left-associative. In Lua, `..` is right-associative,
/// but the result is the same.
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
        let problem = format!("more than {MAX_TOKENS} words and symbols; this port is for locks");
        return Err(ScriptError::at(*line, problem));
    }
    let mut parser = Parser {
        tokens,
        at: 0,
        depth: 0,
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
        ScriptError::at(self.line(), format!("{found} where {expected} is expected"))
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
            return Err(ScriptError::at(self.line(), why));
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
            loop {
                while parser.take(";") {}
                if parser.is_end_of_block() {
                    return Ok(block);
                }
                let line = parser.line();
                block.push((parser.statement()?, line));
            }
        })
    }

    fn do_block(&mut self) -> Result<Block, ScriptError> {
        self.expect("do")?;
        let block = self.block()?;
        self.expect("end")?;
        Ok(block)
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
            return Ok(Statement::While(condition, self.do_block()?));
        }
        if self.is("do") {
            return Ok(Statement::If(vec![(ALWAYS, self.do_block()?)]));
        }
        if self.take("break") {
            return Ok(Statement::Break);
        }
        if self.take("return") {
            return Ok(Statement::Return(
                if self.is_end_of_block() || self.is(";") {
                    Expression::Constant(Value::Nil)
                } else {
                    self.expression()?
                },
            ));
        }
        match self.value_with_suffixes()? {
            call @ Expression::Call(..) => Ok(Statement::Call(call)),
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
            return Ok(Statement::For(first, [from, to, step], self.do_block()?));
        }
        self.expect(",")?;
        let second = self.name()?;
        self.expect("in")?;
        if !self.take("ipairs") && !self.take("pairs") {
            return Err(self.unexpected("`ipairs`"));
        }
        self.expect("(")?;
        let list = self.expression()?;
        self.expect(")")?;
        Ok(Statement::ForEach([first, second], list, self.do_block()?))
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
        let mut left = self.binary(level + 1)?;
        while let Some(operator) = operators.iter().find(|operator| self.is(operator)) {
            self.at += 1;
            let (one, other) = (Box::new(left), Box::new(self.binary(level + 1)?));
            left = Expression::Binary(operator, one, other);
        }
        Ok(left)
    }

    fn unary(&mut self) -> Result<Expression, ScriptError> {
        match ["not", "#", "-"].into_iter().find(|it| self.take(it)) {
            None => self.value_with_suffixes(),
            Some(operator) => {
                let operand = self.nested(Self::unary)?;
                Ok(Expression::Unary(operator, Box::new(operand)))
            }
        }
    }

    /// Parses a value with its suffixes: `[index]`, `.field` and `(arguments)`.
    fn value_with_suffixes(&mut self) -> Result<Expression, ScriptError> {
        let mut value = self.value()?;
        loop {
            if self.take("[") {
                let index = self.expression()?;
                self.expect("]")?;
                value = Expression::Item(Box::new(value), Box::new(index));
            } else if self.take(".") {
                let field = self.name()?;
                value = match value {
                    Expression::Name(library) if self.is("(") => {
                        self.call(format!("{library}.{field}"))?
                    }
                    value => {
                        let field = Expression::Constant(Value::Text(field.into_bytes()));
                        Expression::Item(Box::new(value), Box::new(field))
                    }
                };
            } else if let Expression::Name(function) = &value
                && self.is("(")
            {
                value = self.call(function.clone())?;
            } else {
                return Ok(value);
            }
        }
    }

    fn call(&mut self, function: String) -> Result<Expression, ScriptError> {
        self.expect("(")?;
        Ok(Expression::Call(function, self.items(")")?))
    }

    /// Parses a list of expressions, and then the closing symbol `end`.
    fn items(&mut self, end: &str) -> Result<Vec<Expression>, ScriptError> {
        let items = if self.is(end) {
            Vec::new()
        } else {
            self.expressions()?
        };
        self.expect(end)?;
        Ok(items)
    }

    fn value(&mut self) -> Result<Expression, ScriptError> {
        if self.take("(") {
            let inner = self.expression()?;
            self.expect(")")?;
            return Ok(inner);
        }
        if self.take("{") {
            return Ok(Expression::List(self.items("}")?));
        }
        let constant = match self.peek() {
            Token::Text(text) => Value::Text(text.clone()),
            Token::Number(number) => Value::Number(*number),
            _ if self.is("nil") => Value::Nil,
            _ if self.is("true") => Value::Bool(true),
            _ if self.is("false") => Value::Bool(false),
            _ => return self.name().map(Expression::Name),
        };
        self.at += 1;
        Ok(Expression::Constant(constant))
    }
}
