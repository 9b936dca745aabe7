//! Tests the README and the handbook. Command blocks run in order, against the built programs and a real cluster,
//! and must print what the page shows. A block that does not run must say why. Rust blocks must be quoted from files
//! that are compiled. Links must lead to files and headings that exist.
//!
//! Each page has its own shell, empty folder, network namespace and process namespace. So `localhost:7101` is the
//! page's cluster, `pkill` finds only the page's processes, and these processes end with the page's test. If the system
//! allows no namespaces, the pages are `SKIPPED`, or fail if `CI` is set. docs/internals/testing.md explains how to
//! write a page.
//!
//! With `UPDATE_HANDBOOK=1`, the tests replace each output in a page that differs from the real output.

#![cfg(test)]

mod examples;
mod links;
mod newcomer;
mod page;
mod shell;
mod shown;

use std::path::{Path, PathBuf};

use itertools::Itertools;
use page::{Block, Language};
use shell::Shell;
use shown::Bindings;

/// A test for each page that has commands to run.
macro_rules! pages {
    ($($(#[$attribute:meta])? $name:ident => $path:literal,)*) => {
        pub(crate) const PAGES: &[&str] = &[$($path),*];
        $(#[test] $(#[$attribute])? fn $name() { crate::run($path); })*
    };
}

pages! {
    the_readme_runs => "README.md",
    the_page_on_installing_runs => "docs/start/install.md",
    the_faq_runs => "docs/faq.md",
    the_recipe_for_cron_jobs_runs => "docs/recipes/cron-job.md",
    the_recipe_for_migrations_runs => "docs/recipes/migration.md",
    the_recipe_for_pipelines_runs => "docs/recipes/pipeline.md",
    the_page_on_jobs_runs => "docs/reference/jobs.md",
    the_recipe_for_one_active_instance_runs => "docs/recipes/one-active-instance.md",
    the_page_on_fencing_runs => "docs/how-it-works/fencing.md",
    the_page_on_jobs_that_did_not_run_runs => "docs/recipes/job-did-not-run.md",
    the_recipe_for_redis_users_runs => "docs/recipes/from-redis.md",
    setting_up_a_cluster_runs => "docs/operating/cluster.md",
    changing_the_members_runs => "docs/operating/members.md",
    comparing_the_members_runs => "docs/operating/disk-snapshots.md",
    the_page_on_access_tokens_runs => "docs/operating/security.md",
    the_page_on_certificates_runs => "docs/operating/certificates.md",
    the_console_page_runs => "docs/operating/console.md",
    the_page_on_problems_runs => "docs/operating/problems.md",
    the_kubernetes_page_runs => "docs/operating/kubernetes.md",
    the_monitoring_page_runs => "docs/reference/metrics.md",
    the_command_line_page_runs => "docs/reference/command-line.md",
    the_configuration_page_runs => "docs/reference/configuration.md",
    the_client_page_runs => "docs/reference/rust-client.md",
    the_readme_of_kv_runs => "raft-core/examples/kv/README.md",
}

/// Pages whose commands sleep or measure for a fixed time, and need the machine to keep up.
mod real_time {
    pages! {
        #[ignore = "real time: `make campaigns` runs it"]
        the_tutorial_runs => "docs/start/tutorial.md",
        #[ignore = "real time: `make campaigns` runs it"]
        the_recipe_for_worker_pools_runs => "docs/recipes/worker-pool.md",
        #[ignore = "real time: `make campaigns` runs it"]
        backup_and_restore_run => "docs/operating/backup.md",
        #[ignore = "real time: `make campaigns` runs it"]
        the_api_page_runs => "docs/reference/http.md",
        #[ignore = "real time: `make campaigns` runs it"]
        the_performance_page_runs => "docs/performance.md",
        #[ignore = "real time: `make campaigns` runs it"]
        the_comparison_with_etcdctl_runs => "docs/how-it-works/comparison.md",
        #[ignore = "real time: `make campaigns` runs it"]
        the_page_on_other_systems_runs => "docs/testing/another-system.md",
        #[ignore = "real time: `make campaigns` runs it"]
        the_page_on_running_clusters_runs => "docs/testing/running-cluster.md",
    }
}

fn root() -> PathBuf {
    Path::new("..").canonicalize().unwrap()
}

/// The README, docs/SUMMARY.md, and every page that it names.
fn book() -> Vec<PathBuf> {
    let summary = Path::new("docs/SUMMARY.md");
    let text = std::fs::read_to_string(root().join(summary)).expect("the book has a summary");
    let chapters = links::link_targets(&text)
        .into_iter()
        .map(|link| PathBuf::from("docs").join(link));
    let first = [PathBuf::from("README.md"), summary.to_owned()];
    first.into_iter().chain(chapters).collect()
}

fn contributors_pages() -> Vec<PathBuf> {
    let mut pages = vec!["CONTRIBUTING.md".into(), "CHANGELOG.md".into()];
    let folder = Path::new("docs/internals");
    for entry in std::fs::read_dir(root().join(folder)).unwrap() {
        pages.push(folder.join(entry.unwrap().file_name()));
    }
    pages
}

#[test]
fn pages_with_commands_have_a_test() {
    for path in book() {
        let text = std::fs::read_to_string(root().join(&path))
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let has_commands = page::blocks(&text).iter().any(Block::has_commands_to_run);
        let listed = [PAGES, real_time::PAGES]
            .concat()
            .contains(&path.to_str().unwrap());
        assert!(
            listed || !has_commands,
            "{} has command blocks and no test in tests/handbook/main.rs",
            path.display()
        );
    }
}

/// Rust must be quoted from a file that is compiled. The tests of each client run the blocks in other languages.
#[test]
fn quotes_are_in_their_files() {
    let mut wrong = Vec::new();
    let mut other_quotes = 0;
    for path in book() {
        let text = std::fs::read_to_string(root().join(&path)).unwrap();
        for block in page::blocks(&text) {
            let place = format!("{}:{}", path.display(), block.line);
            let Some(file) = &block.quotes else {
                if block.language == Language::Rust {
                    wrong.push(format!("{place}: name the file: <!-- quotes: FILE -->"));
                }
                continue;
            };
            other_quotes += usize::from(block.language == Language::Other);
            let source = std::fs::read_to_string(root().join(file)).unwrap_or_default();
            if !page::is_quoted_from(&block.text, &source) {
                wrong.push(format!("{place}: these lines are not in {file}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(other_quotes > 0);
}

#[test]
fn pages_are_in_the_book_once() {
    let twice: Vec<_> = book().into_iter().duplicates().collect();
    assert!(twice.is_empty(), "mdbook refuses {twice:?}");
}

#[test]
fn links_lead_somewhere() {
    let broken = links::broken_links(&root(), &book(), &contributors_pages());
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

fn run(path: &str) {
    let file = root().join(path);
    let text = std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{path}: {error}"));
    let mut blocks = page::blocks(&text);
    blocks.retain(Block::has_commands_to_run);
    assert!(!blocks.is_empty(), "{path} has no commands to run");
    let Some(mut shell) = Shell::start(&root()) else {
        tests::skip(&format!(
            "{path}: this system allows no network and process namespaces"
        ));
        return;
    };
    let mut bindings = Bindings::default();
    let mut edits = Vec::new();
    for block in &blocks {
        for before in &block.before {
            let done = shell.run(before, true);
            assert_eq!(
                done.status, 0,
                "{path}:{}: before the block:\n{}",
                block.line, done.output
            );
        }
        edits.extend(run_block(path, block, &mut shell, &mut bindings));
    }
    if !edits.is_empty() {
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        for (range, new) in edits.into_iter().rev() {
            lines.splice(range, new);
        }
        std::fs::write(&file, lines.join("\n") + "\n").unwrap();
        eprintln!("{path}: wrote what was printed");
    }
}

type Edit = (std::ops::Range<usize>, Vec<String>);

/// Returns the outputs that differ from the page. Without `UPDATE_HANDBOOK`, such an output is a failure.
fn run_block(path: &str, block: &Block, shell: &mut Shell, bindings: &mut Bindings) -> Vec<Edit> {
    let mut edits = Vec::new();
    for step in &block.steps {
        let command = bindings.put_into(&step.command);
        let done = shell.run(&command, block.language == Language::Sh);
        let place = format!("{path}:{}", step.line);
        assert_eq!(
            done.status, 0,
            "{place}: exit status {} of\n{command}\nwhich printed\n{}",
            done.status, done.output
        );
        if block.language == Language::Sh || block.output_varies {
            continue;
        }
        if !bindings.matches(&step.shown, &done.output, block.numbers_vary) {
            assert!(
                std::env::var_os("UPDATE_HANDBOOK").is_some(),
                "{place}: the page shows\n{}\nand `{command}` printed\n{}",
                step.shown,
                done.output
            );
            let printed: Vec<String> = done.output.lines().map(str::to_owned).collect();
            bindings.matches(&done.output, &done.output, false);
            edits.push((step.shown_lines.clone(), printed));
        }
    }
    edits
}
