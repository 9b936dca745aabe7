//! Keeps a value up to date with the files from which it is loaded, such as certificates.

use parking_lot::Mutex;

/// The content of each of `N` files.
pub type Contents<const N: usize> = [Vec<u8>; N];

/// A value that is loaded again when one of its `N` files changes. If the files are unusable, the old value stays.
#[derive(Debug)]
pub struct Reloadable<T, const N: usize> {
    /// Has its own lock, so that its users never wait for the disk.
    value: Mutex<T>,
    files: Mutex<Files<N>>,
}

#[derive(Debug, Default)]
struct Files<const N: usize> {
    /// The contents from which the value was loaded.
    loaded: Option<Contents<N>>,
    failure: Option<String>,
}

/// What [`Reloadable::reload`] has found, for the log.
#[derive(Debug, PartialEq, Eq)]
pub enum Reload {
    /// The files are in use already, or unusable for the same reason as before.
    Unchanged,
    /// The value was replaced.
    Done,
    /// The files are unusable for this reason.
    Failed(String),
}

impl<T: Clone, const N: usize> Reloadable<T, N> {
    /// `value` was loaded from `contents`.
    pub fn new(contents: Contents<N>, value: T) -> Self {
        Self {
            value: Mutex::new(value),
            files: Mutex::new(Files {
                loaded: Some(contents),
                failure: None,
            }),
        }
    }

    /// The value in use.
    pub fn current(&self) -> T {
        self.value.lock().clone()
    }

    /// Why the files were unusable at the last reload. Blocking.
    pub fn failure(&self) -> Option<String> {
        self.files.lock().failure.clone()
    }

    /// Makes the next reload treat the files as changed. Blocking.
    pub fn invalidate(&self) {
        *self.files.lock() = Files::default();
    }

    /// Reads the files, and loads them unless they are in use. Unusable files are loaded again each time, because a
    /// certificate can become valid. Blocking.
    pub fn reload(
        &self,
        read: impl FnOnce() -> Result<Contents<N>, String>,
        load: impl FnOnce(&Contents<N>) -> Result<T, String>,
    ) -> Reload {
        let mut files = self.files.lock();
        let earlier_failure = files.failure.take();
        let reloaded = read().and_then(|contents| {
            if files.loaded.as_ref() == Some(&contents) {
                return Ok(Reload::Unchanged);
            }
            let value = load(&contents)?;
            *self.value.lock() = value;
            files.loaded = Some(contents);
            Ok(Reload::Done)
        });
        reloaded.unwrap_or_else(|why| {
            files.failure = Some(why.clone());
            if files.failure == earlier_failure {
                Reload::Unchanged
            } else {
                Reload::Failed(why)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_reports_each_change_once_and_keeps_the_last_usable_value() {
        let number = Reloadable::new([b"1".into()], 1);
        let reload = |text: &str| {
            let load = |_: &_| text.parse().map_err(|_| text.to_owned());
            let found = number.reload(|| Ok([text.into()]), load);
            (found, number.current(), number.failure().is_some())
        };
        assert_eq!(reload("1"), (Reload::Unchanged, 1, false));
        assert_eq!(reload("2"), (Reload::Done, 2, false));
        assert_eq!(reload("x"), (Reload::Failed("x".into()), 2, true));
        assert_eq!(reload("x"), (Reload::Unchanged, 2, true));
        assert_eq!(reload("2"), (Reload::Unchanged, 2, false));
        number.invalidate();
        assert_eq!(reload("2"), (Reload::Done, 2, false));
    }
}
