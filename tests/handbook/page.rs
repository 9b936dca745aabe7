//! Parses the code blocks of a Markdown page, and the HTML comments that say how to check each block.

use std::ops::Range;
use std::sync::LazyLock;

use regex_lite::{Captures, Regex};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Language {
    /// `console`: commands after `$ `, each with what it prints.
    Console,
    /// `sh`: a script whose output the page does not show.
    Sh,
    /// `rust`: a part of a file that is compiled.
    Rust,
    /// `python`, `go`, `ts` or `java`.
    Other,
}

#[derive(Debug)]
pub struct Block {
    pub language: Language,
    /// The line number of the opening fence, counted from 1.
    pub line: usize,
    pub text: String,
    pub quotes: Option<String>,
    pub is_run: bool,
    /// Whether only the newcomer runs or saves the block.
    pub is_for_newcomer: bool,
    /// The only source, `git` or `release`, from which the block installs.
    pub source: Option<String>,
    /// The name under which the reader saves the block.
    pub file: Option<String>,
    /// Scripts that run before the block, to prepare it.
    pub before: Vec<String>,
    pub output_varies: bool,
    pub numbers_vary: bool,
    pub steps: Vec<Step>,
}

/// One command, and what the page says that it prints.
#[derive(Debug)]
pub struct Step {
    /// Line of the command, from 1.
    pub line: usize,
    pub command: String,
    pub shown: String,
    /// The lines of the page that contain `shown`, counted from 0.
    pub shown_lines: Range<usize>,
}

impl Block {
    pub fn has_commands(&self) -> bool {
        matches!(self.language, Language::Console | Language::Sh)
    }

    pub fn has_commands_to_run(&self) -> bool {
        self.has_commands() && self.is_run && !self.is_for_newcomer
    }
}

/// A block, with the comments right before it.
static BLOCK: LazyLock<Regex> = LazyLock::new(|| {
    let comments = r"(?P<comments>(?:^<!--(?:[^-]|-[^-]|--[^>])*-->\s*)*)";
    let block = r"^ *```(?P<language>console|sh|rust|python|go|ts|java)\n(?P<text>.*?)^ *```$";
    Regex::new(&format!("(?ms){comments}{block}")).unwrap()
});

static COMMENT: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?s)<!-- (?P<what>[^:]*?)(?:: (?P<reason>.*?))? *-->").unwrap());

/// All blocks that have a [`Language`], in order.
///
/// # Panics
/// Panics if an HTML comment is unknown or lacks its reason.
pub fn blocks(text: &str) -> Vec<Block> {
    let blocks = BLOCK.captures_iter(text);
    blocks.map(|found| parse_block(text, &found)).collect()
}

fn parse_block(page: &str, found: &Captures<'_>) -> Block {
    let body = found.name("text").unwrap();
    // The index of the first line of the body is the number of the fence's line.
    let line = page[..body.start()].lines().count();
    let text = body.as_str().trim_end_matches('\n').to_owned();
    let (language, steps) = match &found["language"] {
        "console" => (Language::Console, steps(&text, line)),
        "rust" => (Language::Rust, Vec::new()),
        "sh" => (Language::Sh, vec![Step::new(line, &text)]),
        _ => (Language::Other, Vec::new()),
    };
    let mut block = Block {
        language,
        line,
        text,
        quotes: None,
        is_run: true,
        is_for_newcomer: false,
        source: None,
        file: None,
        before: Vec::new(),
        output_varies: false,
        numbers_vary: false,
        steps,
    };
    for comment in COMMENT.captures_iter(&found["comments"]) {
        let reason = comment.name("reason").map(|it| it.as_str().to_owned());
        match (&comment["what"], reason) {
            ("not run", Some(_)) => block.is_run = false,
            ("newcomer", source) if matches!(source.as_deref(), None | Some("git" | "release")) => {
                (block.is_for_newcomer, block.source) = (true, source);
            }
            ("save as", Some(file)) => (block.is_for_newcomer, block.file) = (true, Some(file)),
            ("quotes", Some(file)) => block.quotes = Some(file),
            ("before", Some(script)) => block.before.push(script),
            ("output varies", Some(_)) => block.output_varies = true,
            ("numbers vary", None) => block.numbers_vary = true,
            _ => panic!("line {line}: what does `{}` mean?", &comment[0]),
        }
    }
    block
}

impl Step {
    fn new(at: usize, command: &str) -> Self {
        Self {
            line: at + 1,
            command: command.to_owned(),
            shown: String::new(),
            shown_lines: at + 1..at + 1,
        }
    }
}

/// Parses the commands of a `console` block. `first` is the index of the block's first line in the page.
fn steps(text: &str, first: usize) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for (at, line) in (first..).zip(text.lines()) {
        if let Some(command) = line.strip_prefix("$ ") {
            steps.push(Step::new(at, command));
            continue;
        }
        let Some(step) = steps.last_mut() else {
            panic!("line {}: a console block begins with `$ `", at + 1);
        };
        match line.strip_prefix("> ") {
            Some(more) if step.shown.is_empty() => {
                step.command += &format!("\n{more}");
                step.shown_lines = at + 1..at + 1;
            }
            _ => {
                step.shown += &format!("{line}\n");
                step.shown_lines.end = at + 1;
            }
        }
    }
    steps
}

/// Returns whether `file` contains the lines of `quote` one after the other, with any common indentation.
pub fn is_quoted_from(quote: &str, file: &str) -> bool {
    let (quote, file): (Vec<_>, Vec<_>) = (quote.lines().collect(), file.lines().collect());
    let Some(first) = quote.first() else {
        return false;
    };
    file.windows(quote.len()).any(|lines| {
        let Some(indent) = lines[0].strip_suffix(first) else {
            return false;
        };
        let mut pairs = lines.iter().zip(&quote);
        indent.trim().is_empty()
            && pairs.all(|(line, quote)| {
                line.is_empty() && quote.is_empty() || line.strip_prefix(indent) == Some(quote)
            })
    })
}

#[test]
fn is_quoted_from_compares_the_order_of_lines() {
    let file = "fn a() {\n    one();\n\n    if b {\n        two();\n    }\n}\n";
    assert!(is_quoted_from("one();\n\nif b {\n    two();\n}", file));
    assert!(is_quoted_from("two();", file));
    assert!(!is_quoted_from("one();\nif b {", file));
    assert!(!is_quoted_from("ne();", file));
    assert!(!is_quoted_from("one();\n\n  if b {", file));
    assert!(!is_quoted_from("", file));
}

#[test]
fn blocks_reads_commands_and_quotes() {
    let text = "<!-- before: a\nb -->\n<!-- numbers vary -->\n```console\n$ x \\\n> y\n1\n2\n$ z\n```\n\
                text\n<!-- quotes: a.rs -->\n```rust\nx();\n```\n```rust,ignore\n```\n<!-- not run: it builds -->\n```sh\nmake\n```\n";
    let blocks = blocks(text);
    assert_eq!(blocks.len(), 3);
    assert_eq!(blocks[0].before, ["a\nb"]);
    assert!(blocks[0].numbers_vary);
    assert_eq!(blocks[0].steps.len(), 2);
    assert_eq!(blocks[0].steps[0].command, "x \\\ny");
    assert_eq!(blocks[0].steps[0].shown, "1\n2\n");
    assert_eq!(blocks[0].steps[0].shown_lines, 6..8);
    assert_eq!(blocks[0].steps[1].command, "z");
    assert_eq!(blocks[1].quotes.as_deref(), Some("a.rs"));
    assert_eq!(blocks[1].text, "x();");
    assert!(!blocks[1].has_commands());
    assert!(!blocks[2].is_run && blocks[0].is_run);
    assert_eq!(blocks[2].steps[0].command, "make");
}
