use itertools::Itertools;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use test_support::properties::{config, damaged, split};

use super::super::protocol::Version;
use super::*;

type Command = Vec<Vec<u8>>;

/// Generates commands, and what a client sends for them: arrays of strings, or lines with quoted words.
fn any_commands() -> impl Strategy<Value = (Vec<Command>, Vec<u8>)> {
    let command = vec(vec(any::<u8>(), 0..20), 1..6);
    vec((command, any::<bool>()), 1..5).prop_map(|commands| {
        let mut sent = Vec::new();
        for (command, is_inline) in &commands {
            if *is_inline {
                let words = command
                    .iter()
                    .map(|word| format!("\"{}\"", word.escape_ascii()))
                    .join(" ");
                sent.extend(format!("{words}\r\n").bytes());
            } else {
                let strings = command.iter().cloned().map(Reply::Bulk).collect();
                Reply::Array(strings).write(Version::Two, &mut sent);
            }
        }
        (
            commands.into_iter().map(|(command, _)| command).collect(),
            sent,
        )
    })
}

/// An expression of Lua with only the parentheses that it needs, and its value.
#[derive(Clone, Debug)]
struct Arithmetic {
    text: String,
    value: i64,
    precedence: u8,
}

fn any_arithmetic() -> impl Strategy<Value = Arithmetic> {
    let number = (-9..10_i64).prop_map(|value| Arithmetic {
        text: value.to_string(),
        value,
        precedence: 3,
    });
    number.prop_recursive(3, 8, 2, |inner| {
        (inner.clone(), select(&['+', '-', '*']), inner).prop_map(|(left, operator, right)| {
            let (value, precedence) = match operator {
                '+' => (left.value + right.value, 1),
                '-' => (left.value - right.value, 1),
                _ => (left.value * right.value, 2),
            };
            let operand = |operand: Arithmetic, lowest: u8| {
                if operand.precedence < lowest {
                    format!("({})", operand.text)
                } else {
                    operand.text
                }
            };
            let (left, right) = (operand(left, precedence), operand(right, precedence + 1));
            Arithmetic {
                text: format!("{left} {operator} {right}"),
                value,
                precedence,
            }
        })
    })
}

fn any_expression() -> impl Strategy<Value = String> {
    const VALUES: &[&str] = &[
        "a", "b", "a", "b", "nil", "true", "1", "1e308", "'get'", "'mget'", "KEYS", "ARGV[3]",
    ];
    const OPERATORS: &[&str] = &["..", "..", "and", "or", "==", "<", "+", "/", "%"];
    const FUNCTIONS: &[&str] = &[
        "redis.pcall",
        "redis.status_reply",
        "redis.error_reply",
        "tonumber",
        "tostring",
        "type",
        "unpack",
    ];
    select(VALUES)
        .prop_map(String::from)
        .prop_recursive(3, 12, 3, |inner| {
            let items = vec(inner.clone(), 0..4).prop_map(|items| items.join(", "));
            prop_oneof![
                items.clone().prop_map(|items| format!("{{{items}}}")),
                (select(FUNCTIONS), items)
                    .prop_map(|(function, items)| format!("{function}({items})")),
                (inner.clone(), select(OPERATORS), inner.clone())
                    .prop_map(|(left, operator, right)| format!("{left} {operator} {right}")),
                (inner.clone(), inner.clone())
                    .prop_map(|(list, index)| format!("({list})[{index}]")),
                (select(&["not", "#", "-"]), inner)
                    .prop_map(|(operator, operand)| format!("{operator} {operand}")),
            ]
        })
}

/// Generates scripts with correct syntax. Many of them never end, or let a variable grow.
fn any_script() -> impl Strategy<Value = String> {
    const OPENINGS: &[&str] = &[
        "while true do",
        "for i = 1, 1e9 do",
        "for i, b in ipairs(ARGV) do",
        "if a then",
        "if nil then else",
        "do",
    ];
    let assignment = (select(&["a", "b", "local b"]), any_expression())
        .prop_map(|(variable, value)| format!("{variable} = {value}"));
    let statement = assignment.prop_recursive(2, 6, 3, |inner| {
        (select(OPENINGS), vec(inner, 1..4))
            .prop_map(|(opening, block)| format!("{opening} {} end", block.join("\n")))
    });
    vec(statement, 1..4)
        .prop_map(|block| format!("local a, b = 'a', 2\n{}\nreturn {{a, b}}", block.join("\n")))
}

proptest! {
    #![proptest_config(config(1_000))]

    #[test]
    fn read_command_returns_what_was_sent_in_any_pieces(
        (commands, sent) in any_commands(),
        places in vec(any::<Index>(), 0..20),
    ) {
        let read = read_commands(split(&sent, &places), CommandLimits::DEFAULT);
        prop_assert_eq!(read, (commands, None));
    }

    #[test]
    fn read_command_keeps_its_limits_on_damaged_input(sent in damaged(any_commands().prop_map(|(_, sent)| sent))) {
        check_resp(&sent);
    }

    #[test]
    fn run_computes_with_the_precedence_of_lua(arithmetic in any_arithmetic()) {
        let returned = run_script(&format!("return {}", arithmetic.text));
        prop_assert_eq!(returned, Ok(Reply::Integer(arithmetic.value)));
    }

    #[test]
    fn parse_accepts_every_generated_script(script in any_script()) {
        Script::parse(&script)?;
    }

    #[test]
    fn run_keeps_its_limits_on_damaged_scripts(script in damaged(any_script().prop_map(String::into_bytes))) {
        check_lua(&script);
    }
}

#[test]
fn read_command_counts_the_padding_of_lengths() {
    for padded in [
        format!("${:0>4000}\r\nx\r\n", 1),
        format!("${:<4000}\r\nx\r\n", 1),
    ] {
        let sent = format!("*1024\r\n{}", padded.repeat(1_000));
        let (_, error) = read_commands([sent.as_bytes()], CommandLimits::DEFAULT);
        assert!(
            error
                .unwrap()
                .to_string()
                .ends_with("the command is too long")
        );
    }
}

#[test]
fn read_command_accepts_the_largest_command() {
    let sent = format!("*1024\r\n{}", format!("$64\r\n{:64}\r\n", "").repeat(1_024));
    let (commands, error) = read_commands([sent.as_bytes()], CommandLimits::DEFAULT);
    assert_eq!((commands.len(), error), (1, None));
}

#[test]
fn run_counts_the_memory_of_statuses_and_errors() {
    for function in ["status_reply", "error_reply"] {
        let script = format!("local a = redis.{function}(ARGV[3]) while true do a = {{a, a}} end");
        check_lua(script.as_bytes());
    }
}
