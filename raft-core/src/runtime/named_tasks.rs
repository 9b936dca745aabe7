//! Background tasks with names, because tokio reports a panic only with the task's numeric id.

use std::any::Any;

use tokio::task::{AbortHandle, Id, JoinError, JoinSet};

/// A fixed set of long-running tasks. They are aborted when the set is dropped.
#[derive(Debug, Default)]
pub struct NamedTasks {
    tasks: JoinSet<()>,
    names: Vec<(Id, &'static str)>,
}

impl NamedTasks {
    /// Starts `task`. `name` appears in the report of its panic.
    pub fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        let handle = self.tasks.spawn(task);
        self.names.push((handle.id(), name));
        handle
    }

    /// Waits until a task panics, and returns a report with its name and the panic's message. Cancellation safe.
    pub async fn wait_for_panic(&mut self) -> String {
        while let Some(exited) = self.tasks.join_next().await {
            if let Some(report) = self.report_panic(exited) {
                return report;
            }
        }
        std::future::pending().await
    }

    /// Like [`Self::wait_for_panic`], but does not wait. Each panic is returned only once.
    pub(crate) fn take_panic(&mut self) -> Option<String> {
        loop {
            let exited = self.tasks.try_join_next()?;
            if let Some(report) = self.report_panic(exited) {
                return Some(report);
            }
        }
    }

    /// Aborts all tasks, and waits until they are dropped.
    pub(crate) async fn shutdown(&mut self) {
        self.tasks.shutdown().await;
    }

    /// `None` if the task has returned or was aborted.
    fn report_panic(&self, exited: Result<(), JoinError>) -> Option<String> {
        let error = exited.err()?;
        let named = self.names.iter().find(|(id, _)| *id == error.id());
        let name = named.map_or("unknown", |(_, name)| name);
        let message = panic_message(error.try_into_panic().ok()?);
        Some(format!("the task `{name}` panicked: {message}"))
    }
}

pub(crate) fn panic_message(panic: Box<dyn Any + Send>) -> String {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or(panic.downcast_ref::<&str>().copied());
    message.unwrap_or("a value that is not text").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_task_that_panics_is_reported() {
        let mut tasks = NamedTasks::default();
        tasks.spawn("returns", async {});
        tasks.spawn("is aborted", std::future::pending()).abort();
        tasks.spawn("runs", std::future::pending());
        tokio::task::yield_now().await;
        tasks.spawn("fails", async { panic!("a bug") });
        let report = tasks.wait_for_panic().await;
        assert_eq!(report, "the task `fails` panicked: a bug");
        assert_eq!(tasks.take_panic(), None);
    }
}
