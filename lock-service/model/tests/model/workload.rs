//! Generates random commands for a few leases and locks, as lines of [scripts](crate::commands). Most commands use
//! leases that exist and fencing tokens that are held, and some repeat requests. So all rules are tested together. The
//! same seed gives the same commands.

use lock_model::{
    Entry, FencingToken, LeaseId, LockName, LockTable, ModelVersion, NEVER_MS, StoredCommand,
    Timestamp,
};

use crate::commands::{Words, command};

/// Sebastiano Vigna's SplitMix64.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns `rare` with a probability of 1/`n`, otherwise `usual`.
    fn rarely<T>(&mut self, n: u64, rare: T, usual: T) -> T {
        if self.one_in(n) { rare } else { usual }
    }

    fn from<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize]
    }
}

/// An endless log.
pub struct Workload {
    random: Random,
    entry: Entry,
    /// Whether the settings make the model remember every request until the log ends.
    pub has_long_memory: bool,
    /// Whether many clients go away while they wait.
    has_absent_clients: bool,
    /// Whether most requests are jobs.
    has_jobs: bool,
    /// Whether most requests want one lock of a list.
    has_pools: bool,
    /// Whether most commands share their entry with others.
    has_long_entries: bool,
    /// The number in the last request id. Each new request takes the next number.
    requests: u64,
    /// Some of the last acquires, which later lines may repeat.
    repeatable: Vec<String>,
    clusters: u64,
    /// The positions and times of some earlier states, as `since=` has them.
    moments: Vec<String>,
}

const VERSIONS: [u64; 12] = [1, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13];

/// The values to choose from for each setting. They are small, so that limits and caps are sometimes reached.
const SETTINGS: [(&str, &[u64]); 16] = [
    ("ttl_min_ms", &[1_000, 1_000, 3_500]),
    ("ttl_max_ms", &[30_000, 5_000]),
    ("ttl_default_ms", &[4_000]),
    ("wait_max_ms", &[10_000]),
    ("expiry_cap", &[1, 2, 4, 100]),
    ("events_max", &[0, 3, 70, 200]),
    ("tombstone_ttl_ms", &[1, 500, 500, 3_000]),
    ("leases_max", &[2, 5, 100, 100]),
    ("locks_max", &[2, 5, 5, 5]),
    ("queue_max", &[1, 2, 100, 100]),
    ("locks_per_lease_max", &[1, 3, 10, 10]),
    ("decided_max", &[1, 3, 64]),
    ("owner_max_bytes", &[5, 6]),
    ("value_max_bytes", &[5, 6]),
    ("name_max_bytes", &[6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 5]),
    ("lock_delay_max_ms", &[5_000, 60_000]),
];

impl Workload {
    pub fn new(seed: u64) -> Self {
        let (index, now) = (0, Timestamp(0));
        Self {
            random: Random(seed),
            entry: Entry { index, now },
            has_long_memory: false,
            has_absent_clients: false,
            has_jobs: false,
            has_pools: false,
            has_long_entries: false,
            requests: 0,
            repeatable: Vec::new(),
            clusters: 1,
            moments: Vec::new(),
        }
    }

    /// Creates a log with many reports that clients have gone away while they waited.
    pub fn with_absent_clients(seed: u64) -> Self {
        let has_absent_clients = true;
        Self {
            has_absent_clients,
            ..Self::new(seed)
        }
    }

    /// Creates a log in which many jobs compete for a few runs.
    pub fn with_jobs(seed: u64) -> Self {
        Self {
            has_jobs: true,
            ..Self::new(seed)
        }
    }

    /// Creates a log in which many requests wait for one lock of a few overlapping lists.
    pub fn with_pools(seed: u64) -> Self {
        Self {
            has_pools: true,
            has_absent_clients: seed.is_multiple_of(2),
            ..Self::new(seed)
        }
    }

    /// Creates a log whose entries often have no room for their grants and expiries.
    pub fn with_long_entries(seed: u64) -> Self {
        Self {
            has_long_entries: true,
            has_pools: seed % 4 < 2,
            has_jobs: seed % 4 == 2,
            ..Self::new(seed)
        }
    }

    fn settings(&mut self, remembers_by_time: bool) -> String {
        let mut chosen = SETTINGS.map(|(name, values)| (name, self.random.from(values)));
        if self.has_long_memory {
            for (name, value) in &mut chosen {
                match *name {
                    "decided_max" if !remembers_by_time => *value = 1_000,
                    "tombstone_ttl_ms" => *value = 3_600_000,
                    _ => {}
                }
            }
        }
        if self.has_pools || self.has_long_entries {
            for (name, value) in &mut chosen {
                if [
                    "leases_max",
                    "locks_max",
                    "queue_max",
                    "locks_per_lease_max",
                ]
                .contains(name)
                {
                    *value = 100;
                } else if *name == "expiry_cap" && self.has_long_entries {
                    *value = self.random.from(&[1, 2]);
                }
            }
        }
        let leases_max = chosen.iter().find(|(name, _)| *name == "leases_max");
        let tombstones_max = leases_max.unwrap().1 + self.random.from(&[0, 1, 50, 50]);
        let words = chosen.map(|(name, value)| format!("{name}={value}"));
        format!("{} tombstones_max={tombstones_max}", words.join(" "))
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.random.below(bound as u64) as usize
    }

    /// Returns the next entry and its command. The command is chosen to fit the state of `table`.
    pub fn next(&mut self, table: &LockTable) -> (Entry, StoredCommand) {
        // The first command is a random one, so that the log also tests the refusal `NotBootstrapped`.
        let is_first = self.entry.index == 0;
        // The commands of one entry share its index and its time.
        if is_first || self.random.one_in(6) == self.has_long_entries {
            self.next_entry(table);
        }
        let is_bootstrapped = table.cluster_id().is_some();
        let mut line = if is_bootstrapped || is_first || self.random.one_in(4) {
            self.line(table)
        } else {
            // With the high floor, the clocks of later lines are behind the first fencing token.
            let floor = self.random.below(50) + self.random.rarely(4, 1 << 30, 0);
            let version = self.random.from(&VERSIONS);
            let version = if self.has_long_entries {
                self.random.rarely(4, 10, 13)
            } else if self.has_jobs || self.has_pools {
                self.random.from(&[9, 11, 12, 13, 13])
            } else if self.has_absent_clients {
                version.max(7)
            } else {
                version
            };
            let settings = self.settings(version >= 9);
            format!("bootstrap floor={floor} version={version} {settings}")
        };
        // A principal or a minimum hold would move the cluster out of model version 1.
        let has_additions = table.model_version() != Some(ModelVersion::V1);
        if has_additions && self.random.one_in(2) {
            line += &self.additions(&line);
        }
        let has_nodes = table.model_version() >= Some(ModelVersion::V8);
        if line.starts_with("acquire") && self.random.one_in(if has_nodes { 2 } else { 100 }) {
            line += &format!(" at={}", self.random.below(3));
        }
        line += &self.since(table, &line);
        if (line.starts_with("acquire") || line.starts_with("start")) && self.random.one_in(30) {
            line += " repeated=1";
        }
        let command = command(&mut Words::of(&line));
        (self.entry, command.unwrap_or_else(|| panic!("{line}")))
    }

    /// Returns words to append to `line`: nothing, or the moment at which a node has read the state.
    fn since(&mut self, table: &LockTable, line: &str) -> String {
        self.moments
            .push(format!("{}@{}", table.last_position(), table.clock()));
        let is_of_cluster = ["bootstrap", "raise-tokens", "restore-cluster"];
        let has_command = table.moment().is_some();
        if is_of_cluster.iter().any(|name| line.starts_with(name))
            || !self.random.one_in(if has_command { 3 } else { 200 })
        {
            return String::new();
        }
        let reach = self.random.from(&[1, 5, 30, 300]);
        let back = self.below(self.moments.len().min(reach));
        format!(" since={}", self.moments[self.moments.len() - 1 - back])
    }

    fn next_entry(&mut self, table: &LockTable) {
        self.entry.index += 1 + u64::from(self.random.one_in(50));
        let now = table.clock().0;
        let elapsed_ms = match self.random.below(12) {
            0..=4 => 0,
            5..=9 => self.random.below(150),
            10 => self.random.below(1_500),
            // With a long memory, the next deadline can be an hour away, and requests would be forgotten there.
            _ if self.has_long_memory => 0,
            // Move exactly to the next deadline.
            _ => table
                .next_deadline()
                .map_or(0, |at| at.0.saturating_sub(now)),
        };
        let back_ms = if self.random.one_in(40) { 1_000 } else { 0 };
        self.entry.now = Timestamp((now + elapsed_ms).saturating_sub(back_ms));
    }

    /// Returns words to append to `line`: a principal, a minimum hold, both, or nothing.
    fn additions(&mut self, line: &str) -> String {
        let by = self.random.from(&["p", "q"]);
        let hold = self.random.from(&[300, 2_000, 9_000, 70_000]);
        match line.split_once(' ') {
            Some(("acquire" | "start", _)) if self.random.one_in(4) => format!(" hold={hold}"),
            Some(("acquire" | "start", _)) if self.random.one_in(6) => {
                format!(" by={by} hold={hold}")
            }
            Some(("acquire" | "start" | "open" | "cancel", _)) => format!(" by={by}"),
            _ => String::new(),
        }
    }

    fn lease(&mut self) -> char {
        let leases = if self.has_pools { 26 } else { 9 };
        char::from(b'A' + self.random.below(leases) as u8)
    }

    fn lock(&mut self) -> String {
        format!("lock-{}", self.random.below(5))
    }

    /// Returns a lease, a lock and a fencing token. If the lease holds locks, the three usually belong together.
    fn held(&mut self, table: &LockTable) -> (char, String, FencingToken) {
        let lease = self.lease();
        let holds = table.lease(id(lease)).map_or(Vec::new(), |it| it.holds);
        let some = self.below(holds.len().max(1));
        match holds.get(some) {
            Some(hold) if !self.random.one_in(15) => (lease, hold.lock.to_string(), hold.token),
            _ => {
                let lowest = table.token_counter().0.saturating_sub(12);
                let token = FencingToken(lowest + self.random.below(14));
                (lease, self.lock(), token)
            }
        }
    }

    fn owner(&mut self) -> &'static str {
        self.random.rarely(40, "owner!", "o")
    }

    fn value(&mut self) -> &'static str {
        self.random.rarely(20, "value!", "v")
    }

    /// Adds a mode to a lock name. Locks 3 and 4 nearly always have permits, and the other locks nearly never, because
    /// random modes would mostly be refused with `ModeMismatch`.
    fn requested(&mut self, lock: &str) -> String {
        let has_permits = lock.ends_with(['3', '4']) != self.random.one_in(40);
        if !has_permits {
            return format!("{lock}{}", self.random.from(&["", ":shared"]));
        }
        let permits = if self.random.one_in(60) {
            self.random.from(&[0, 5, u32::MAX])
        } else {
            self.random.from(&[1, 1, 1, 2, 3])
        };
        let limit = if self.random.one_in(80) { 4 } else { 3 };
        format!("{lock}:{permits}/{limit}")
    }

    fn acquire(&mut self, table: &LockTable) -> String {
        if self.random.one_in(5) && !self.repeatable.is_empty() {
            let some = self.below(self.repeatable.len());
            let body = self.random.rarely(10, " body=9", "");
            return format!("{}{body}", self.repeatable[some]);
        }
        let count = self
            .random
            .from(&[1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2, 2, 2, 3, 3, 4]);
        let count = if self.random.one_in(60) { 0 } else { count };
        let mut locks: Vec<String> = Vec::new();
        for _ in 0..count {
            let lock = self.lock();
            let is_new = locks.iter().all(|other| !other.starts_with(&lock));
            if is_new || self.random.one_in(30) {
                locks.push(self.requested(&lock));
            }
        }
        let is_of_pool = self.has_pools && !self.random.one_in(3);
        if is_of_pool {
            let lists = ["012", "012", "210", "01", "20", "12", "0", "0123", "014"];
            let list = self.random.from(&lists).chars();
            locks = list.map(|number| format!("lock-{number}")).collect();
        }
        self.requests += 1;
        let (lease, locks, request) = (self.lease(), locks.join(" "), self.requests);
        let waits = [0, 0, 500, 3_000, 3_000, 20_000, u64::MAX];
        let delays = [0, 0, 0, 0, 0, 0, 400, 400, 2_000, 9_000];
        let (owner, wait) = (self.owner(), self.random.from(&waits));
        let delay = self.random.from(&delays);
        let mut line = format!(
            "acquire {lease} {locks} as=r{request} owner={owner} wait={wait} delay={delay}"
        );
        let has_one_of = table.model_version() >= Some(ModelVersion::V8);
        if is_of_pool || self.random.one_in(if has_one_of { 3 } else { 100 }) {
            line += " needs=one";
        }
        if self.random.one_in(8) {
            line += " ttl=900";
        }
        if self.random.one_in(2) {
            line += &format!(" value={}", self.value());
        }
        self.remember(line)
    }

    /// Dates are few and five minutes apart, so that their comparisons go both ways, and meet their limits.
    fn date(&mut self) -> u64 {
        self.random.below(12) * 300_000
    }

    /// Returns a command about one of the first two locks, which other requests use too.
    fn job(&mut self, table: &LockTable) -> String {
        let lock = format!("lock-{}", self.random.below(2));
        let (run, date) = (self.random.below(4), self.date());
        let history = table.history(&LockName::new(&lock).unwrap());
        let holds = history.iter().flat_map(|it| it.holds.iter().rev());
        let hold = holds.clone().nth(self.random.from(&[0, 0, 0, 0, 1, 2]));
        match (self.random.below(24), hold) {
            (0, _) => format!("forget {lock}"),
            (1 | 2, _) => format!("forget {lock} v{run}"),
            (3, _) => format!("date {date}"),
            (19, _) => format!("time-zone {lock} zone{run}"),
            (20, _) => format!("retire {lock}"),
            (21, _) => format!("forget-all other {lock} {lock}"),
            (22 | 23, Some(hold)) => {
                let other = self.lease();
                let lease = self.random.rarely(15, other, char::from(hold.lease.0[0]));
                format!("note {lease} {lock} {} why{run}", hold.token)
            }
            (4..=9, Some(hold)) => {
                let other = self.lease();
                let lease = self.random.rarely(15, other, char::from(hold.lease.0[0]));
                let result = self.random.from(&["succeeded", "failed", "failed why"]);
                format!("finish {lease} {lock} {} {result} date={date}", hold.token)
            }
            _ => {
                self.requests += 1;
                let (lease, request) = (self.lease(), self.requests);
                let mode = self.random.rarely(50, ":shared", "");
                let wait = self.random.from(&[0, 3_000, 20_000]);
                let mut line =
                    format!("start {lease} {lock}{mode} as=r{request} wait={wait} date={date}");
                if !self.random.one_in(5) {
                    let (attempts, retry) = (self.random.from(&[1, 2, 3, 9]), self.random.below(2));
                    line += &format!(" once=v{run} attempts={attempts} retry={retry}");
                }
                let due = self.date();
                match self.random.below(4) {
                    0 => line += &format!(" due={due}"),
                    1 | 2 => {
                        line += &format!(" due={due} this={} next={}", self.date(), self.date())
                    }
                    _ => {}
                }
                self.remember(line)
            }
        }
    }

    /// Keeps an acquire for a later repeat, and returns it.
    fn remember(&mut self, line: String) -> String {
        self.repeatable.push(line.clone());
        if self.repeatable.len() > 12 {
            self.repeatable.remove(0);
        }
        line
    }

    fn line(&mut self, table: &LockTable) -> String {
        if self.random.one_in(if self.has_jobs { 2 } else { 100 }) {
            return self.job(table);
        }
        if self.has_absent_clients && self.random.one_in(5) {
            return self.deliveries(table);
        }
        let now = if self.random.one_in(2) { " now" } else { "" };
        // Few leases never expire, so other lines would rarely meet one.
        if let Some(endless) = table.leases(None).find(|it| it.ttl_ms == NEVER_MS)
            && self.random.one_in(10)
        {
            return format!("revoke-by-id {}{now}", char::from(endless.lease.0[0]));
        }
        match self.random.below(1_000) {
            0..=449 => self.acquire(table),
            450..=649 => {
                let (lease, _, token) = self.held(table);
                let mut tokens = vec![token.to_string()];
                for hold in table.lease(id(lease)).map_or(Vec::new(), |it| it.holds) {
                    if self.random.one_in(3) {
                        tokens.push(hold.token.to_string());
                    }
                }
                tokens.truncate(self.below(8));
                format!("release {lease} {}", tokens.join(" "))
            }
            650..=749 => {
                let count = self.random.below(5);
                let leases = (0..count).map(|_| format!(" {}", self.lease()));
                format!("renew{}", leases.collect::<String>())
            }
            750..=799 => {
                let lease = self.lease();
                let waits = table.lease(id(lease)).map_or(Vec::new(), |it| it.waits);
                match waits.first() {
                    Some(wait) if self.random.one_in(2) => {
                        format!("cancel {lease} {}", wait.request)
                    }
                    _ => {
                        let request = (self.requests + 2).saturating_sub(self.random.below(12));
                        format!("cancel {lease} r{request}")
                    }
                }
            }
            800..=849 => {
                let ttls = [4_000, 4_000, 4_000, 4_000, 2_000, 900, 40_000];
                let (lease, ttl, owner) = (self.lease(), self.random.from(&ttls), self.owner());
                format!("open {lease} ttl={ttl} owner={owner}")
            }
            850..=864 => format!("revoke {}", self.lease()),
            865..=884 => {
                let (lease, lock, token) = self.held(table);
                format!("force-release {lock} {token} {lease}{now}")
            }
            885..=894 => format!("revoke-by-id {}{now}", self.lease()),
            895..=914 => {
                let (lease, _, token) = self.held(table);
                format!("update {lease} {token} value={}", self.value())
            }
            915..=917 => {
                let cap = self.random.rarely(5, " expiry_cap=0", "");
                let settings = self.settings(table.rules().remembers_by_time());
                let retention = self.random.from(&[
                    "",
                    "",
                    "",
                    "run_retention_ms=1",
                    "run_retention_ms=3600000",
                ]);
                format!("settings {settings}{cap} {retention}")
            }
            918 => format!("model-version {}", self.random.from(&VERSIONS)),
            919 => {
                self.clusters += self.random.below(2);
                let floor = match self.random.below(4) {
                    0 => FencingToken::MAX.0 + 1,
                    _ => table.token_counter().0 + self.random.below(9),
                };
                let (cluster, hold) = (self.clusters, self.random.from(&[0, 1_000, 5_000]));
                format!("restore-cluster cluster={cluster} floor={floor} hold={hold}")
            }
            920 => "bootstrap cluster=77 version=3".to_owned(),
            921..=929 => format!("end-delay {}", self.lock()),
            930..=931 => {
                let names = ["leases_max", "queue_places_max", "locks_max"];
                let max = names.map(|name| format!("{name}={}", self.random.from(&[1, 4, 100])));
                let tombstones_max = self.random.from(&[2, 6, 100]);
                // Without `locks_max`, the line becomes the older command `ChangeQuota`.
                let count = self.random.from(&[2, 3]);
                let max = max[..count].join(" ");
                format!("quota tombstones_max={tombstones_max} {max}")
            }
            932..=949 => self.deliveries(table),
            950..=979 => {
                let count = self.random.from(&[1, 1, 1, 2, 2, 3, 0]);
                let changes = (0..count)
                    .map(|_| self.change(table))
                    .collect::<Vec<_>>()
                    .join(" + ");
                let by = if self.random.one_in(2) { " by=p" } else { "" };
                format!("change {changes} owner={}{by}", self.owner())
            }
            980 => "end-restore-hold".to_owned(),
            981..=989 => self.token_change(),
            990..=992 => format!("token-lead {}", self.random.below(9)),
            996 => format!("restore-date {}", self.date()),
            997 | 998 => format!("change key free grant {} v never", self.lease()),
            993..=995 => {
                let floor = self.random.below(3_000) + self.random.rarely(4, 1 << 30, 0);
                format!("raise-tokens {floor}")
            }
            _ => "tick".to_owned(),
        }
    }

    /// Returns a line that reports deliveries. Most of these deliveries are open.
    fn deliveries(&mut self, table: &LockTable) -> String {
        let mut deliveries = Vec::new();
        for _ in 0..self.random.from(&[1, 3, 9]) {
            let lease = self.lease();
            for delivery in table.open_deliveries(id(lease)) {
                let index = delivery.position.index + u64::from(self.random.one_in(9));
                let position = format!("{index}.{}", delivery.position.ordinal);
                deliveries.push(format!("{lease} {} {position}", delivery.request));
            }
        }
        let state = self
            .random
            .from(&["ended", "abandoned", "abandoned", "lost", "withdrawn"]);
        format!("deliveries {state} {}", deliveries.join(" + "))
    }

    fn token_change(&mut self) -> String {
        let (name, hash) = (self.random.from(&["a", "b", "c"]), self.random.below(12));
        let terms = self
            .random
            .from(&["", "", "", "expires=9", "subject=s", "subject=s keys=k"]);
        match self.random.below(8) {
            0..3 => {
                let role = self.random.from(&["admin", "admin", "lock"]);
                let prefix = self.random.from(&["", "jobs/"]);
                format!("token-add {name} {hash} {role} {prefix} {terms}")
            }
            3..7 => {
                let overlap = self.random.from(&[0, 500, 5_000]);
                format!("token-rotate {name} {hash} overlap={overlap} {terms}")
            }
            _ => format!("token-remove {name}"),
        }
    }

    /// Returns `LOCK SEEN [CHANGE]`. Usually, SEEN is the real state of the lock and CHANGE fits that state.
    fn change(&mut self, table: &LockTable) -> String {
        if self.random.one_in(30) {
            return format!("{} free", lock_model::ONLY_BEFORE_VERSION_8);
        }
        let lock = self.lock();
        let view = table.lock(&LockName::new(&lock).unwrap(), 1);
        let holders = view.map_or(Vec::new(), |lock| lock.holders);
        let holder = holders.first().filter(|_| !self.random.one_in(12));
        let ttl = self.random.from(&["never", "0", "1", "500", "50000"]);
        let change = match (holder, self.random.below(10)) {
            (_, 0) => String::new(),
            (Some(_), 1..=4) => "release".to_owned(),
            (Some(_), 5..) | (None, 1) => format!("ttl {ttl}"),
            (None, _) => format!("grant {} {} {ttl}", self.lease(), self.value()),
        };
        let seen = holder.map(|holder| format!("{}@{}", holder.token, holder.deadline));
        format!("{lock} {} {change}", seen.unwrap_or("free".to_owned()))
    }
}

fn id(lease: char) -> LeaseId {
    LeaseId([lease as u8; 16])
}
