//! Checks that links within the repository lead to files and headings that exist.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use regex_lite::Regex;

static CODE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(?ms)^ *```.*?^ *```$").unwrap());
static LINK: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\]\(([^)\s]+)").unwrap());
static INCLUDE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\{\{#include ([^}]+)\}\}").unwrap());
static HEADING: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(?m)^#+ +(.*)$").unwrap());

/// Returns the targets of a page's Markdown links, without the links inside code blocks.
pub fn link_targets(text: &str) -> Vec<String> {
    let text = CODE.replace_all(text, "");
    let links = LINK.captures_iter(&text);
    links.map(|link| link[1].to_owned()).collect()
}

/// Returns one line for each broken link. Every link must lead to a file and a heading. A link on a page of the book
/// must also stay inside the book.
pub fn broken_links(root: &Path, book: &[PathBuf], others: &[PathBuf]) -> Vec<String> {
    let mut broken = Vec::new();
    for page in book.iter().chain(others) {
        let text = std::fs::read_to_string(root.join(page)).unwrap_or_default();
        let included = INCLUDE.captures_iter(&text).map(|it| it[1].to_owned());
        let missing = included
            .filter(|file| !root.join(page).with_file_name(file).exists())
            .map(|file| (file, "there is no such file"));
        let wrong = link_targets(&text)
            .into_iter()
            .filter(|link| !link.contains("://") && !link.starts_with("mailto:"))
            .filter_map(|link| problem(root, book, page, &link).map(|it| (link, it)));
        let lines = missing.chain(wrong);
        broken.extend(lines.map(|(link, what)| format!("{}: {link}: {what}", page.display())));
    }
    broken
}

/// Returns what is wrong with a link of this page, or `None` if the link is good.
fn problem(root: &Path, book: &[PathBuf], page: &Path, link: &str) -> Option<&'static str> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let from = root.join(page);
    let path = match file {
        "" => from,
        file => from.with_file_name(file),
    };
    let target = path.canonicalize().unwrap_or_default();
    let Ok(target) = target.strip_prefix(root) else {
        return Some("there is no such file");
    };
    let in_docs = |path: &Path| path.starts_with("docs");
    let in_book = |path: &Path| book.iter().any(|page| page == path);
    if in_docs(page) && in_book(page) {
        // book.toml rewrites links of this form, so they work both in the book and on GitHub.
        let is_deployment_file = file.starts_with("../../lock-service/deploy/");
        if !in_docs(target) && !is_deployment_file {
            return Some("leads out of the book, where it is dead; name the file without a link");
        }
        if target.extension().is_some_and(|it| it == "md") && !in_book(target) {
            return Some("is not in docs/SUMMARY.md, so the book has no such page");
        }
    }
    let is_known = anchor.is_empty() || anchors(&root.join(target)).contains(anchor);
    (!is_known).then_some("there is no such heading")
}

fn anchors(file: &Path) -> HashSet<String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let text = CODE.replace_all(&text, "");
    let mut anchors = HashSet::new();
    for heading in HEADING.captures_iter(&text) {
        let words = heading[1].trim().to_ascii_lowercase().replace(' ', "-");
        let anchor = words.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "");
        let numbered = (1..).map(|number| format!("{anchor}-{number}"));
        let mut names = std::iter::once(anchor.clone()).chain(numbered);
        names.find(|name| anchors.insert(name.clone()));
    }
    anchors
}

#[test]
fn broken_links_reports_invalid_targets() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().canonicalize().unwrap();
    std::fs::create_dir(root.join("docs")).unwrap();
    let write = |name: &str, text: &str| std::fs::write(root.join(name), text).unwrap();
    write(
        "docs/a.md",
        "# A b\n[x](b.md#c-d) [y](#a-b) [z](none.md) [w](#none) [out](../r.md)\n{{#include x}}",
    );
    write("docs/b.md", "## C: d\n");
    write("r.md", "");
    write("c.md", "[into the book](docs/b.md#c-d) [gone](docs/d.md)");
    let book = ["docs/a.md".into(), "docs/b.md".into()];
    let broken = broken_links(&root, &book, &["c.md".into()]);
    assert_eq!(broken.len(), 5, "{broken:?}");
}
