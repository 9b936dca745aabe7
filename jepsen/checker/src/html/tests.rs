//! Tests the content and the escaping of the page. They do not test how the page looks.

use super::*;
use crate::format::Format;
use crate::models::{Data, DataType};
use crate::{Budget, FailMeaning, check};

fn history(lines: &str) -> History {
    let read = Format::Edn.read(lines.as_bytes(), FailMeaning::DidNotHappen);
    read.unwrap()
}

fn report(data_type: DataType, history: &History) -> Report {
    check(&Data::new(data_type), history, &Budget::GENEROUS).unwrap()
}

fn page(history: &History) -> String {
    super::page("a file", history, &report(DataType::Register, history), &[])
}

fn count(page: &str, words: &str) -> usize {
    page.matches(words).count()
}

/// A stale read. Its values would break the page if they were not escaped.
const STALE_READ: &str = r#"
    {:process 0 :type :invoke :f :write :value "<script>alert('x')</script>" :time 1000}
    {:process 0 :type :ok :f :write :value "<script>alert('x')</script>" :time 2000}
    {:process :nemesis :type :info :f :start-partition :value "\"><img src=x>" :time 2500}
    {:process 1 :type :invoke :f :write :value "b\" & c" :time 3000}
    {:process 2 :type :invoke :f :read :value nil :time 4000}
    {:process :leader :type :info :f :elected :value "n1" :time 4500}
    {:process 2 :type :ok :f :read :value "</style>" :time 5000}
    {:process :nemesis :type :info :f :stop-partition :value nil :time 6000}"#;

#[test]
fn page_escapes_text_of_the_history() {
    let page = page(&history(STALE_READ));
    for shown in ["&#60;script&#62;alert(&#39;x&#39;)", "b\\&#34; &#38; c"] {
        assert!(page.contains(shown), "{shown}");
    }
    assert_eq!(count(&page, "<script"), 1, "only the page's own");
    assert_eq!(count(&page, "</style>"), 1, "only the page's own");
    assert_eq!(count(&page, "<img"), 0);
}

#[test]
fn page_loads_nothing() {
    let page = page(&history(STALE_READ));
    for reference in [
        "http:", "https:", "src=\"", "href=", "url(", "@import", "//cdn", "fetch(",
    ] {
        assert_eq!(count(&page, reference), 0, "{reference}");
    }
}

#[test]
fn page_explains_a_violation() {
    let page = page(&history(STALE_READ));
    assert!(page.contains("<span class=\"verdict invalid\">invalid</span>"));
    assert!(page.contains("The shortest illegal prefix ends at <b>line 8</b>"));
    assert_eq!(count(&page, "class=\"bar ok stuck\""), 1);
    for of_each in ["<g class=\"bar ", ">process "] {
        assert_eq!(count(&page, of_each), 3, "{of_each}");
    }
    assert!(page.contains("class=\"refused\""));
    assert!(count(&page, "<circle") >= 1);
}

#[test]
fn page_shows_events_of_named_processes() {
    let page = page(&history(STALE_READ));
    assert_eq!(count(&page, "<g class=\"mark\""), 3);
    assert!(page.contains("data-title=\"leader: elected n1\" data-detail=\"line 7, "));
}

#[test]
fn page_of_a_big_history_draws_the_part_around_the_error() {
    let mut lines = String::new();
    for value in 0..3_000 {
        let read = if value == 2_000 { 1_998 } else { value };
        lines.push_str(&format!(
            "{{:process 0 :type :invoke :f :write :value {value}}}\n\
             {{:process 0 :type :ok :f :write :value {value}}}\n\
             {{:process 1 :type :invoke :f :read :value nil}}\n\
             {{:process 1 :type :ok :f :read :value {read}}}\n"
        ));
    }
    let page = page(&history(&lines));
    let bars = count(&page, "<g class=\"bar ");
    assert!((395..=405).contains(&bars), "{bars}");
    assert_eq!(count(&page, "class=\"bar ok stuck\""), 1);
    assert!(page.contains("of 6000 operations are drawn: those around the first error"));
}

#[test]
fn page_of_a_valid_history_draws_its_order() {
    let text = STALE_READ.replace("\"</style>\"", "\"b\\\" & c\"");
    let page = page(&history(&text));
    assert!(page.contains("<span class=\"verdict valid\">valid</span>"));
    assert_eq!(count(&page, "<circle"), 3);
    assert_eq!(count(&page, "class=\"bar ok stuck\""), 0);
}

#[test]
fn timeline_puts_points_into_their_bars() {
    let history = history(STALE_READ);
    let report = report(DataType::Register, &history);
    let picture = timeline(&history, &report.partitions[0]);
    let points = &picture.points;
    assert!(points.windows(2).all(|pair| pair[0].x < pair[1].x));
    for point in points {
        let bar = picture
            .bars
            .iter()
            .find(|bar| bar.operation == point.call.origin.operation())
            .unwrap();
        assert!(bar.x < point.x && point.x < bar.x + bar.width);
    }
}

#[test]
fn page_draws_the_violated_partition() {
    let history = history(
        r#"{:process 0 :type :invoke :f :put :key "x" :value "1"}
           {:process 0 :type :ok :f :put :key "x" :value "1"}
           {:process 0 :type :invoke :f :get :key "y" :value nil}
           {:process 0 :type :ok :f :get :key "y" :value "1"}"#,
    );
    let report = report(DataType::KeyValue, &history);
    let page = super::page("run 7", &history, &report, &[("seed", "7".to_owned())]);
    assert!(page.contains("<title>invalid: run 7</title>"));
    assert!(page.contains("<dt>seed</dt><dd>7</dd>"));
    assert_eq!(count(&page, "<article"), 1);
    assert!(page.contains("get &#34;y&#34; -&#62; &#34;1&#34;"));
}
