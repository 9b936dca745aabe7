//! Compares the output that a page shows with the output that a command printed.
//!
//! Ids and tokens differ from run to run. When a page first shows such a value, it is bound to the value that was
//! printed in its place. From then on, it stands for the printed value, in outputs and in commands.
//! Milliseconds, positions and process ids match any number. Within a line, `...` matches any text of that line. On a
//! line of its own, `...` matches any lines. Any number of blanks matches any other number of blanks.

use std::collections::HashMap;
use std::sync::LazyLock;

use itertools::Itertools;
use regex_lite::{Regex, escape};

/// Random values: hexadecimal of 12 or 32 digits, or a number of 15 digits or more.
const ID: &str = r"\b(?:[0-9a-f]{32}|[0-9a-f]{12}|[0-9]{15,})\b";

/// In a date such as `2026-12-28T03:00:01Z`, the day and the hour are one word.
const NUMBER: &str = "[0-9]+(?:T[0-9]+)?";

/// Finds the parts of the shown output that need not match literally.
static SPECIAL: LazyLock<Regex> = LazyLock::new(|| {
    let lines = r"(?P<lines>(?m:^ *\.\.\.$))";
    let varying = r#"(?P<before>_ms":|osition":"|\bpid )[0-9.]+"#;
    let special =
        format!(r"{lines}|(?P<any>\.\.\.)|{varying}|(?P<id>{ID})|(?P<number>\b{NUMBER})|[ \t]+");
    Regex::new(&special).unwrap()
});

/// Maps each id that a page shows to the id that was printed in this run.
#[derive(Clone, Default)]
pub struct Bindings {
    printed_of: HashMap<String, String>,
}

impl Bindings {
    /// Returns the command with each shown id replaced by the id of this run.
    pub fn put_into(&self, command: &str) -> String {
        let replace =
            |text: String, (shown, printed): (&String, &String)| text.replace(shown, printed);
        self.printed_of.iter().fold(command.to_owned(), replace)
    }

    /// Returns whether `printed` matches `shown`. If so, binds the ids in `shown` to the printed ids.
    pub fn matches(&mut self, shown: &str, printed: &str, numbers_vary: bool) -> bool {
        let [shown, printed] = [shown, printed].map(trim_lines);
        let (mut pattern, mut ids, mut end) = ("^".to_owned(), Vec::new(), 0);
        for special in SPECIAL.captures_iter(&shown) {
            let whole = special.get(0).unwrap();
            pattern += &escape(&shown[end..whole.start()]);
            end = whole.end();
            if special.name("lines").is_some() {
                pattern += "(?s:.*?)";
            } else if special.name("any").is_some() {
                pattern += ".*?";
            } else if let Some(before) = special.name("before") {
                pattern += &format!("{}[0-9.]+", escape(before.as_str()));
            } else if special.name("id").is_some() {
                ids.push(whole.as_str());
                pattern += &format!("({ID})");
            } else if special.name("number").is_none() {
                pattern += r"[ \t]+";
            } else if numbers_vary {
                pattern += NUMBER;
            } else {
                pattern += whole.as_str();
            }
        }
        pattern += &format!("{}$", escape(&shown[end..]));
        let Some(found) = Regex::new(&pattern).unwrap().captures(&printed) else {
            return false;
        };
        let mut bound = self.clone();
        let is_same = ids
            .into_iter()
            .zip(found.iter().skip(1).flatten())
            .all(|(shown, printed)| bound.bind(shown, printed.as_str()));
        if is_same {
            *self = bound;
        }
        is_same
    }

    /// Binds `shown` to `printed`. Returns false if either of them is already bound to a different value.
    fn bind(&mut self, shown: &str, printed: &str) -> bool {
        let is_taken = self.printed_of.values().any(|bound| bound == printed);
        match self.printed_of.get(shown) {
            Some(bound) => bound == printed,
            None if is_taken => false,
            None => {
                self.printed_of.insert(shown.to_owned(), printed.to_owned());
                true
            }
        }
    }
}

fn trim_lines(text: &str) -> String {
    text.trim_end().lines().map(str::trim_end).join("\n")
}

#[test]
fn matches_binds_a_shown_value_to_one_printed_value() {
    let mut bindings = Bindings::default();
    let (shown, printed) = ("token 1882437372084225\n", "token 1999999999999999\n");
    assert!(bindings.matches(shown, printed, false));
    let command = bindings.put_into("x 1882437372084225");
    assert_eq!(command, "x 1999999999999999");
    assert!(!bindings.matches("1882437372084225", "1888888888888888", false));
    assert!(!bindings.matches("1882437372084226", "1999999999999999", false));
    assert!(bindings.matches("1882437372084226", "1777777777777777", false));
}

#[test]
fn matches_allows_differences_only_where_output_varies() {
    let same = |shown: &str, printed: &str| Bindings::default().matches(shown, printed, false);
    let printed = "{\"a_ms\":22,\"position\":\"14.2\"}";
    assert!(same("{\"a_ms\":1,\"position\":\"3.0\"}", printed));
    assert!(!same("{\"place\":1}", "{\"place\":2}"));
    assert!(same("held by ... now", "held by x y 7 now"));
    assert!(!same("held by ... now", "held by x\nnow"));
    assert!(same("a\n...\nz", "a\nb\nc\nz"));
    assert!(!same("a", "a\nb"));
    assert!(!same("", "a"));
    assert!(Bindings::default().matches("n 1", "n 2", true));
    assert!(Bindings::default().matches("1.2s", "13.0s", true));
    assert!(!Bindings::default().matches("1.2s", "1.2m", true));
    assert!(!same("1.2s", "1.3s"));
}
