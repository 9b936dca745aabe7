//! Reads the log of Jepsen's etcd test. Each line is one event of a single cas-register:
//! `INFO  jepsen.util - PROCESS  :TYPE  :F  VALUE`. In a completion, `VALUE` may be an error such as `:timed-out`.

use super::edn;
use super::recorded::Recorded;
use crate::{Event, EventKind, Malformed, Process, Value};

pub(super) fn read(text: &str) -> Result<Vec<Recorded>, Malformed> {
    let lines = (1..)
        .zip(text.lines())
        .filter(|(_, text)| !text.trim().is_empty());
    lines.map(|(line, text)| read_line(text, line)).collect()
}

fn read_line(text: &str, line: u64) -> Result<Recorded, Malformed> {
    let shape = || {
        let problem = "a line is `INFO  jepsen.util - PROCESS  :TYPE  :F  VALUE`";
        Malformed::new(line, format!("{problem}, not {text:?}"))
    };
    let mut rest = text;
    let mut word = || {
        rest = rest.trim_start();
        let length = rest.find(char::is_whitespace).unwrap_or(rest.len());
        let (word, after) = rest.split_at(length);
        rest = after;
        Some(word).filter(|word| !word.is_empty()).ok_or_else(shape)
    };
    if word()? != "INFO" || word()? != "jepsen.util" || word()? != "-" {
        return Err(shape());
    }
    let process = word()?;
    let kind = word()?;
    let function = word()?.strip_prefix(':').ok_or_else(shape)?;
    let wanted = || format!("{kind:?} is none of :invoke, :ok, :fail and :info");
    let known = kind.strip_prefix(':').and_then(|kind| kind.parse().ok());
    let kind = known.ok_or_else(|| Malformed::new(line, wanted()))?;
    let process = match process.parse() {
        Ok(client) => Process::Client(client),
        Err(_) => Process::Named(process.strip_prefix(':').ok_or_else(shape)?.into()),
    };
    if rest.trim().is_empty() {
        return Err(shape());
    }
    let value = edn::value(rest, line)?;
    let is_error = matches!(kind, EventKind::Fail | EventKind::Info)
        && matches!(value, Value::Keyword(_))
        && matches!(process, Process::Client(_));
    let mut event = Event::new(process, kind, function, value);
    if is_error {
        event.error = Some(std::mem::take(&mut event.value));
    }
    event.line = line;
    Ok(Recorded {
        event,
        time: Value::Nil,
        unread: Vec::new(),
    })
}
