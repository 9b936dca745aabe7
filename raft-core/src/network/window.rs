//! Decides how many bytes of a transfer may be on their way. This module does no I/O.
//!
//! TCP fills the queue in front of a thin link, and heartbeats would wait in it for seconds. So the window is what the link
//! delivers in the *horizon*: two round trips through an empty queue, plus [`QUEUE_TIME`]. A link with room to spare delivers
//! a whole window in one round trip, so the window at least doubles, as in TCP's slow start.
//!
//! A receipt that comes after the horizon means that the link is thinner than assumed, or that its round trip has grown. Only
//! a write into an empty queue tells these apart. A full window would also hide that the round trip has shrunk. So in both cases
//! the sender pauses now and then, until all has arrived.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The receiver sends a receipt when it has read at least this many further bytes.
pub(super) const RECEIPT_BYTES: u64 = 1 << 10;
/// The shortest time between two receipts, so that they cost a fast link almost nothing.
pub(super) const RECEIPT_INTERVAL: Duration = Duration::from_millis(10);
/// About what a new TCP connection sends at once.
const INITIAL_BYTES: u64 = 16 << 10;
/// A write is at most this part of the window, because TLS delivers it only as a whole.
const WRITES_PER_WINDOW: u64 = 4;
const MIN_BYTES: u64 = WRITES_PER_WINDOW * RECEIPT_BYTES;
const QUEUE_TIME: Duration = Duration::from_millis(60);
/// A pause costs one round trip. At least this many of them, and this much time, lie between two pauses.
const BETWEEN_PAUSES: (u32, Duration) = (10, Duration::from_secs(1));

#[derive(Debug, Default)]
pub(super) struct Window {
    sent: u64,
    received: u64,
    /// Those that have not wholly arrived, oldest first.
    writes: VecDeque<Write>,
    /// `None` before the first receipt.
    link: Option<Link>,
    /// When a write went into an empty queue, if it causes the next receipt.
    measures_since: Option<Instant>,
    is_paused: bool,
}

#[derive(Debug)]
struct Write {
    end: u64,
    at: Instant,
    received_before: u64,
}

#[derive(Clone, Copy, Debug)]
struct Link {
    bytes_per_second: f64,
    round_trip: Duration,
    measured_at: Instant,
    /// While receipts are late: the rate before, and the longest delay.
    doubt: Option<(f64, Duration)>,
}

fn horizon(round_trip: Duration) -> Duration {
    2 * round_trip + QUEUE_TIME
}

impl Window {
    pub fn bytes(&self) -> u64 {
        self.link.map_or(INITIAL_BYTES, |link| {
            let bytes = link.bytes_per_second * horizon(link.round_trip).as_secs_f64();
            MIN_BYTES.max(bytes as u64)
        })
    }

    pub fn received(&self) -> u64 {
        self.received
    }

    /// Whether no receipt is due.
    fn is_empty(&self) -> bool {
        self.sent - self.received < RECEIPT_BYTES
    }

    /// The limit for the next write. It is 0 only while a receipt is due.
    pub fn room(&self) -> u64 {
        let free = self.bytes().saturating_sub(self.sent - self.received);
        if self.is_paused {
            // The time to transmit the measuring write would count as round trip.
            return if self.is_empty() { RECEIPT_BYTES } else { 0 };
        }
        if free < RECEIPT_BYTES {
            return 0;
        }
        free.min(self.bytes() / WRITES_PER_WINDOW)
    }

    pub fn record_write(&mut self, bytes: u64, now: Instant) {
        let was_empty = self.is_empty();
        self.sent += bytes;
        self.writes.push_back(Write {
            end: self.sent,
            at: now,
            received_before: self.received,
        });
        if was_empty && !self.is_empty() {
            (self.measures_since, self.is_paused) = (Some(now), false);
        }
    }

    pub fn record_receipt(&mut self, bytes: u64, now: Instant) {
        self.received = self.sent.min(self.received.saturating_add(bytes));
        if let Some(since) = self.measures_since.take() {
            self.link = Some(Link::measured(self.link, now - since, now));
        }
        let earlier = self.writes.partition_point(|it| it.end < self.received);
        self.writes.drain(..earlier);
        let window = self.bytes();
        let (Some(write), Some(link)) = (self.writes.front(), &mut self.link) else {
            return;
        };
        let delay = now - write.at;
        // A shorter time says nothing about the bandwidth, because a traffic shaper lets small bursts pass at once.
        let time = delay.max(RECEIPT_INTERVAL);
        let bytes = self.received - write.received_before;
        let rate = bytes as f64 / time.as_secs_f64();
        link.round_trip = link.round_trip.min(delay);
        let is_late = delay > horizon(link.round_trip);
        if is_late {
            let (before, longest) = link.doubt.unwrap_or((link.bytes_per_second, delay));
            (link.bytes_per_second, link.doubt) = (rate, Some((before, longest.max(delay))));
        } else {
            // A lower rate only shows that there was little to send.
            (link.bytes_per_second, link.doubt) = (link.bytes_per_second.max(rate), None);
        }
        let (round_trips, time) = BETWEEN_PAUSES;
        let is_outdated = now - link.measured_at >= time.max(round_trips * link.round_trip);
        self.is_paused |= is_outdated && (is_late || bytes > window / 4 * 3);
    }
}

impl Link {
    fn measured(before: Option<Self>, round_trip: Duration, now: Instant) -> Self {
        let horizon = horizon(round_trip);
        let bytes_per_second = match before {
            None => INITIAL_BYTES as f64 / horizon.as_secs_f64(),
            // The longer round trip explains the late receipts.
            Some(Self {
                doubt: Some((rate, delay)),
                ..
            }) if delay <= horizon => rate,
            Some(before) => before.bytes_per_second,
        };
        Self {
            bytes_per_second,
            round_trip,
            measured_at: now,
            doubt: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// A sender that always has data, and a link with an unlimited queue.
    struct Transfer {
        window: Window,
        now: Instant,
        busy_until: Instant,
        receipts: VecDeque<(Instant, u64)>,
    }

    impl Transfer {
        fn new() -> Self {
            let (window, now) = (Window::default(), Instant::now());
            Self {
                window,
                now,
                busy_until: now,
                receipts: VecDeque::new(),
            }
        }

        /// Returns the share of the bandwidth that was used, and the longest time in the queue.
        fn run(&mut self, kbit: u64, round_trip: Duration, time: Duration) -> (f64, Duration) {
            let (end, before) = (self.now + time, self.window.received());
            let mut longest = Duration::ZERO;
            while self.now < end {
                while let bytes @ 1.. = self.window.room().min(16 << 10) {
                    self.window.record_write(bytes, self.now);
                    self.busy_until = self.busy_until.max(self.now);
                    self.busy_until += Duration::from_micros(bytes * 8_000 / kbit);
                    longest = longest.max(self.busy_until - self.now);
                    self.receipts
                        .push_back((self.busy_until + round_trip, bytes));
                }
                let (at, bytes) = self.receipts.pop_front().expect("a receipt is due");
                self.now = self.now.max(at);
                self.window.record_receipt(bytes, self.now);
            }
            let possible = kbit * time.as_millis() as u64 / 8;
            let used = (self.window.received() - before) as f64 / possible as f64;
            (used, longest)
        }
    }

    #[test]
    fn window_fills_each_link_but_not_its_queue_also_after_a_change() {
        let links = [256, 2_000, 100_000].into_iter();
        let links = Vec::from_iter(links.flat_map(|kbit| [1, 140, 600].map(|it| (kbit, ms(it)))));
        for (first, (kbit, round_trip)) in itertools::iproduct!(&links, links.clone()) {
            let mut transfer = Transfer::new();
            transfer.run(first.0, first.1, ms(10_000));
            // What was sent before the change cannot be taken back.
            let old = ms(transfer.window.bytes() * 8 / kbit);
            transfer.run(kbit, round_trip, 2 * old + ms(20_000));
            let (used, queued) = transfer.run(kbit, round_trip, ms(20_000));
            let case = format!("{first:?}, then {kbit} {round_trip:?}: {used} {queued:?}");
            assert!(used > 0.85, "{case}");
            assert!(queued < ms(400) + 3 * round_trip, "{case}");
        }
    }

    #[test]
    fn small_burst_that_passes_at_once_does_not_open_the_window() {
        let (mut window, now) = (Window::default(), Instant::now());
        window.record_write(4_000, now);
        window.record_receipt(4_000, now + Duration::from_micros(300));
        assert!(window.bytes() < 2 * INITIAL_BYTES, "{window:?}");
    }

    #[test]
    fn receipt_for_more_than_was_sent_is_harmless() {
        let (mut window, now) = (Window::default(), Instant::now());
        window.record_receipt(u64::MAX, now);
        window.record_write(2_000, now);
        window.record_receipt(u64::MAX, now);
        assert_eq!(window.received(), 2_000);
        assert!(window.room() > 0);
    }
}
