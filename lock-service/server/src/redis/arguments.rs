//! Reads the numbers, times and options in the arguments of commands. Accepts exactly what Redis accepts.

use lock_api::NEVER_MS;

use super::command_error::CommandError;
use crate::cluster_clock::unix_ms;

/// Redis accepts only one way to write each integer. So `+5`, `007` and `-0` are none.
pub fn integer(word: &[u8]) -> Result<i64, CommandError> {
    std::str::from_utf8(word)
        .ok()
        .and_then(|text| text.parse::<i64>().ok())
        .filter(|number| number.to_string().as_bytes() == word)
        .ok_or(CommandError::NotAnInteger)
}

/// Converts without loss, because fencing tokens and times are below 2^53.
pub fn to_signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// How a command says when a key expires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TimeUnit {
    Seconds,
    Milliseconds,
    UnixSeconds,
    UnixMilliseconds,
}

impl TimeUnit {
    fn of_option(option: &[u8]) -> Option<Self> {
        match option {
            b"EX" => Some(Self::Seconds),
            b"PX" => Some(Self::Milliseconds),
            b"EXAT" => Some(Self::UnixSeconds),
            b"PXAT" => Some(Self::UnixMilliseconds),
            _ => None,
        }
    }

    /// The milliseconds from now until the given time; 0 if this time is in the past.
    pub fn ms_from_now(self, number: &[u8]) -> Result<u64, CommandError> {
        let now = to_signed(unix_ms());
        let (unit_ms, start) = match self {
            Self::Seconds => (1_000, now),
            Self::Milliseconds => (1, now),
            Self::UnixSeconds => (1_000, 0),
            Self::UnixMilliseconds => (1, 0),
        };
        let date = integer(number)?
            .checked_mul(unit_ms)
            .and_then(|ms| ms.checked_add(start))
            .ok_or(CommandError::InvalidExpireTime)?;
        Ok(u64::try_from(date.saturating_sub(now)).unwrap_or(0))
    }

    /// Like [`Self::ms_from_now`], for the commands that need a positive number.
    pub fn new_ttl(self, number: &[u8]) -> Result<u64, CommandError> {
        match integer(number)? {
            1.. => self.ms_from_now(number),
            _ => Err(CommandError::InvalidExpireTime),
        }
    }
}

/// What an option of SET or GETEX does to the TTL.
#[derive(Clone, Copy)]
pub enum Expiry<'a> {
    Keep,
    Never,
    At(TimeUnit, &'a [u8]),
}

impl<'a> Expiry<'a> {
    /// The option of GETEX.
    pub fn of_getex(words: &'a [Vec<u8>]) -> Result<Self, CommandError> {
        let mut expiry = None;
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let option = match word.to_ascii_uppercase().as_slice() {
                b"PERSIST" => Some(Self::Never),
                option => Self::timed(option, &mut words),
            };
            let allowed = option.filter(|option| option.may_follow(expiry));
            expiry = Some(allowed.ok_or(CommandError::GetexSyntax)?);
        }
        Ok(expiry.unwrap_or(Self::Keep))
    }

    /// Reads an option such as `EX`, and takes its number from `words`.
    fn timed(option: &[u8], words: &mut impl Iterator<Item = &'a Vec<u8>>) -> Option<Self> {
        Some(Self::At(TimeUnit::of_option(option)?, words.next()?))
    }

    /// An option may be repeated, and the last one counts. But it cannot be mixed with another.
    fn may_follow(self, earlier: Option<Self>) -> bool {
        match (earlier, self) {
            (Some(Self::At(earlier, _)), Self::At(unit, _)) => earlier == unit,
            (None, _) | (Some(Self::Keep), Self::Keep) | (Some(Self::Never), Self::Never) => true,
            _ => false,
        }
    }

    /// The TTL that the option names, if it names one.
    pub fn ttl_ms(self) -> Result<Option<u64>, CommandError> {
        match self {
            Self::At(unit, number) => unit.new_ttl(number).map(Some),
            Self::Keep | Self::Never => Ok(None),
        }
    }
}

#[derive(Default)]
pub struct SetOptions<'a> {
    pub only_new: bool,
    pub only_existing: bool,
    /// IFEQ: set the key only if it has this value.
    pub only_if: Option<&'a [u8]>,
    pub get: bool,
    pub keep_ttl: bool,
    pub ttl_ms: Option<u64>,
}

impl<'a> SetOptions<'a> {
    pub fn of(words: &'a [Vec<u8>]) -> Result<Self, CommandError> {
        let (mut options, mut expiry) = (Self::default(), None);
        let mut words = words.iter();
        while let Some(word) = words.next() {
            match word.to_ascii_uppercase().as_slice() {
                b"NX" => options.only_new = true,
                b"XX" => options.only_existing = true,
                b"IFEQ" if options.only_if.is_none() => {
                    options.only_if = Some(words.next().ok_or(CommandError::SetSyntax)?);
                }
                b"GET" => options.get = true,
                other => {
                    let option = match other {
                        b"KEEPTTL" => Some(Expiry::Keep),
                        _ => Expiry::timed(other, &mut words),
                    };
                    let allowed = option.filter(|option| option.may_follow(expiry));
                    expiry = Some(allowed.ok_or(CommandError::SetSyntax)?);
                }
            }
        }
        let has_value = options.only_if.is_some();
        let conditions = [options.only_new, options.only_existing, has_value];
        if conditions.into_iter().filter(|is_given| *is_given).count() > 1 {
            return Err(CommandError::SetSyntax);
        }
        options.keep_ttl = matches!(expiry, Some(Expiry::Keep));
        options.ttl_ms = expiry.unwrap_or(Expiry::Never).ttl_ms()?;
        Ok(options)
    }
}

/// The options of EXPIRE.
#[derive(Default, PartialEq, Eq)]
pub struct ExpireConditions {
    only_without_ttl: bool,
    only_with_ttl: bool,
    only_longer: bool,
    only_shorter: bool,
}

impl ExpireConditions {
    pub fn of(words: &[Vec<u8>]) -> Result<Self, CommandError> {
        let mut given = Self::default();
        for word in words {
            match word.to_ascii_uppercase().as_slice() {
                b"NX" => given.only_without_ttl = true,
                b"XX" => given.only_with_ttl = true,
                b"GT" => given.only_longer = true,
                b"LT" => given.only_shorter = true,
                _ => {
                    let word = String::from_utf8_lossy(word).into_owned();
                    return Err(CommandError::UnknownExpireCondition(word));
                }
            }
        }
        if given.only_without_ttl
            && (given.only_with_ttl || given.only_longer || given.only_shorter)
        {
            return Err(CommandError::NxWithOtherCondition);
        }
        if given.only_longer && given.only_shorter {
            return Err(CommandError::GtWithLt);
        }
        Ok(given)
    }

    /// For a key that never expires, `remaining_ms` is [`NEVER_MS`].
    pub fn are_met(&self, remaining_ms: u64, new_ms: u64) -> bool {
        if remaining_ms == NEVER_MS {
            return !self.only_with_ttl && !self.only_longer;
        }
        !self.only_without_ttl
            && (!self.only_longer || new_ms > remaining_ms)
            && (!self.only_shorter || new_ms < remaining_ms)
    }
}
