//! Tests that every recorded history in `../shared/histories` gets the verdict that the README there states.
//!
//! The histories are not part of the repository. If they are missing, these tests print `skipped`.

use std::fs;
use std::path::{Path, PathBuf};

use jepsen_checker::format::Format;
use jepsen_checker::models::{Data, DataType, Locks};
use jepsen_checker::{Budget, History, Model, Report, Verdict, check};

use crate::prefix_end;

/// The files of a folder, sorted; `None` if the recorded histories are missing.
fn recorded(folder: &str) -> Option<Vec<PathBuf>> {
    let root = Path::new("../../../shared/histories");
    if !root.is_dir() {
        eprintln!("skipped: there is no {}", root.display());
        return None;
    }
    let entries = fs::read_dir(root.join(folder)).unwrap();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(!files.is_empty(), "no history in {folder}");
    Some(files)
}

/// Asserts the verdict on a recorded history. The events before the end of an illegal prefix must be linearizable.
fn assert_verdict(
    path: &Path,
    format: Format,
    model: &impl Model,
    is_linearizable: bool,
) -> Report {
    let history = format
        .read(&fs::read(path).unwrap(), format.fail_meaning())
        .unwrap_or_else(|error| panic!("{path:?}: {error}"));
    let judge = |history: &History| check(model, history, &Budget::GENEROUS).unwrap();
    let report = judge(&history);
    assert_eq!(report.verdict.is_valid(), is_linearizable, "{path:?}");
    if let Verdict::Invalid(violation) = &report.verdict {
        assert!(!violation.partial_linearizations.is_empty());
        for partial in &violation.partial_linearizations {
            assert_eq!(partial.alternatives[0].origin.operation(), violation.stuck);
        }
        let events = history.events()[..violation.prefix_end.0 as usize].to_vec();
        let before = History::new(events, history.fail_meaning()).unwrap();
        assert!(judge(&before).verdict.is_valid(), "{path:?}");
    }
    report
}

#[test]
fn check_agrees_on_etcd_logs() {
    let Some(files) = recorded("etcd") else {
        return;
    };
    let linearizable = [
        "002", "018", "038", "048", "056", "076", "080", "092", "098", "100", "102",
    ];
    assert_eq!(files.len(), 52);
    let mut valid = 0;
    for path in files {
        let name = path.file_stem().unwrap().to_str().unwrap();
        let is_linearizable = linearizable.contains(&name.trim_start_matches("etcd_"));
        let model = Data::new(DataType::CasRegister);
        assert_verdict(&path, Format::Etcd, &model, is_linearizable);
        valid += usize::from(is_linearizable);
    }
    assert_eq!(valid, linearizable.len());
}

#[test]
fn check_agrees_on_key_value_histories() {
    let Some(files) = recorded("kv") else { return };
    assert_eq!(files.len(), 4);
    for path in files {
        let model = Data::new(DataType::KeyValue);
        let is_linearizable = path.file_stem().unwrap().to_str().unwrap().ends_with("ok");
        assert_verdict(&path, Format::Edn, &model, is_linearizable);
    }
}

#[test]
fn check_agrees_on_cas_registers() {
    for (folder, count, is_linearizable) in [("good", 56, true), ("bad", 4, false)] {
        let Some(mut files) = recorded(&format!("cas-register/{folder}")) else {
            return;
        };
        files.retain(|path| path.extension().is_some_and(|e| e == "edn"));
        assert_eq!(files.len(), count);
        for path in files {
            let model = Data::new(DataType::CasRegister);
            assert_verdict(&path, Format::Edn, &model, is_linearizable);
        }
    }
}

#[test]
fn check_finds_the_expired_lease_of_an_etcd_lock() {
    let Some(files) = recorded("mutex") else {
        return;
    };
    let report = assert_verdict(&files[0], Format::Edn, &Locks::Mutex, false);
    assert_eq!(prefix_end(&report), Some(1119));
}
