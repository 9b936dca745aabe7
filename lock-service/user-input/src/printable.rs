//! Makes text from users safe to show on a terminal.

use std::borrow::Cow;

/// Whether a character controls the terminal, is invisible, or changes the direction of writing. With the last two
/// kinds, a name can look like a different name.
pub fn is_hidden(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// Writes hidden characters as escapes, such as `\u{202e}`. Line ends and tabs stay.
pub fn printable(text: &str) -> Cow<'_, str> {
    escape_hidden(text, |c| c.escape_default().to_string())
}

/// Writes the hidden characters of JSON as escapes, such as `\u202e`. They only occur inside strings, so the escapes do
/// not change what a parser reads.
pub fn printable_json(json: &str) -> Cow<'_, str> {
    escape_hidden(json, |c| {
        let mut units = [0; 2];
        let units = c.encode_utf16(&mut units).iter();
        units.map(|unit| format!("\\u{unit:04x}")).collect()
    })
}

fn escape_hidden(text: &str, escape: impl Fn(char) -> String) -> Cow<'_, str> {
    let is_escaped = |c: char| is_hidden(c) && !matches!(c, '\n' | '\t');
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if is_escaped(c) {
            shown.push_str(&escape(c));
        } else {
            shown.push(c);
        }
    }
    Cow::Owned(shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_escapes_what_a_terminal_obeys_or_hides() {
        let text = "a\u{202e}b\u{9b}31m\u{1b}[2J\u{200b}\te\u{301}\n";
        let shown = "a\\u{202e}b\\u{9b}31m\\u{1b}[2J\\u{200b}\te\u{301}\n";
        assert_eq!(printable(text), shown);
        assert!(matches!(printable("plain\n"), Cow::Borrowed(_)));
    }
}
