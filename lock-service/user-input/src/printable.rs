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
    printable_except(text, |_| false)
}

/// Like [`printable`], but does not escape the characters for which `is_kept` returns `true`.
pub fn printable_except(text: &str, is_kept: impl Fn(char) -> bool) -> Cow<'_, str> {
    let is_escaped = |c: char| is_hidden(c) && !matches!(c, '\n' | '\t') && !is_kept(c);
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if is_escaped(c) {
            shown.extend(c.escape_default());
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
