//! The settings of one simulation. They follow from the seed.

mod fault;

use std::time::Duration;

use wiber_protocol::config::{LimitsEntry, Retention};
use wiber_state::{StateLimits, WindowLimits};

pub(crate) use self::fault::Fault;
use crate::{
    dice::Dice,
    feature::{self, Pair},
};

/// How a simulation uses the NATS port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Nats {
    /// NATS clients replace most other clients.
    Clients,
    /// Like `Clients`, plus clients that use the further features of streams.
    Shop,
    /// Like `Clients`. In addition, after the other faults have ended, one follower is made unable to write.
    StuckFollower(StuckCause),
    /// The scenario of [`crate::full_work_queue`] replaces all clients and faults.
    FullWorkQueue,
}

/// The variant of the simulation whose clients refer to a queue's jobs by id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tasks {
    Plain,
    /// An operator also deletes the queue, and declares it again.
    WithDeletions,
}

/// How much of a long operation, such as a large deletion, one log entry does. Applies to simulations whose jobs have
/// steps and child jobs, and to those with people who talk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sweeps {
    Usual,
    /// Very little work per log entry, so that even cancelling a few child jobs or deleting a small queue spans several
    /// entries. In production, this happens only with thousands of jobs.
    Tiny,
}

#[expect(clippy::struct_excessive_bools, reason = "each is drawn by itself")]
pub(crate) struct Settings {
    /// `None` if the nodes have no NATS port.
    pub nats: Option<Nats>,
    pub nodes: u16,
    /// Whether the last node joins after the others have formed the cluster.
    pub has_latecomer: bool,
    /// Whether all wall clocks are a minute ahead from the start.
    pub clocks_are_ahead: bool,
    pub retention: Retention,
    /// The node whose `cluster.yaml` is outdated, and sets a shorter retention than the other nodes' files.
    pub stale_node: Option<usize>,
    pub window: WindowLimits,
    /// The injector picks faults from this list at random. A fault that is listed several times is picked more often.
    pub faults: Vec<Fault>,
    /// The longest pause between two faults.
    pub fault_pause_ms: u64,
    /// Whether further clients use settings, keys, times to live, delays and atomic batches.
    pub has_topic_clients: bool,
    /// When the workers start. They replace most other clients. `None` if there are no workers.
    pub workers_after: Option<Duration>,
    /// If set, queue clients replace most other clients. After this delay, an operator declares the queues.
    pub queues_after: Option<Duration>,
    /// Whether the queues get limits and lanes (subqueues by key, which take turns).
    pub has_lanes: bool,
    /// Whether jobs have priorities and their own limits of attempts.
    pub has_priorities: bool,
    /// If set, clients that refer to jobs by id replace most other clients.
    pub tasks: Option<Tasks>,
    /// If set, most clients are replaced by ones whose jobs have stored steps and child jobs.
    pub steps: Option<Sweeps>,
    /// The pairs of features to test together. If there are any, their clients run instead of the clients for `steps`.
    pub pairs: Vec<Pair>,
    /// If set, people who talk replace most other clients.
    pub chat: Option<Sweeps>,
    /// Whether a gateway follows these people's conversations.
    pub has_gateway: bool,
    /// Whether these people have rooms, blocks and devices instead.
    pub has_rooms: bool,
    pub max_ended_jobs: u64,
    /// Whether leaders crash at the steps of log cleaning, which copies records that are still needed out of old
    /// entries.
    pub interrupts_cleaning: bool,
}

impl Settings {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut settings = Self::without_nats(seed);
        match Dice::new(seed, "nats", 0).between(0, 100) {
            0..8 => settings.use_nats(Nats::Clients),
            8..12 => settings.use_nats(Nats::StuckFollower(StuckCause::FullDisk)),
            12..16 => settings.use_nats(Nats::StuckFollower(StuckCause::CutOff)),
            16..19 => settings.use_nats(Nats::FullWorkQueue),
            19..31 => settings.use_workers(Duration::ZERO),
            31..37 => settings.use_workers(Duration::from_secs(3)),
            37..41 => settings.use_nats(Nats::Shop),
            41..48 => {
                settings.use_nats(Nats::Shop);
                settings.use_true_clocks();
            }
            48..64 => {
                let dice = Dice::new(seed, "queues", 0);
                settings.use_queues(dice.duration_between(1_000, 6_000));
                settings.has_lanes = dice.permille(600);
                settings.has_priorities = dice.permille(500);
            }
            64..74 => {
                let dice = Dice::new(seed, "tasks", 0);
                settings.use_tasks(dice.pick(&[Tasks::Plain, Tasks::WithDeletions]));
                if dice.permille(300) {
                    settings.max_ended_jobs = dice.pick(&[1, 20]);
                }
            }
            _ => {}
        }
        let dice = Dice::new(seed, "stale file", 0);
        settings.stale_node = dice.permille(300).then(|| dice.pick(&[0, 1, 2]));
        settings
    }

    /// Returns the settings of a simulation with `--steps`.
    pub(crate) fn with_steps(seed: u64) -> Self {
        let (mut settings, dice) = (Self::without_nats(seed), Dice::new(seed, "steps", 0));
        settings.use_steps(dice.pick(&[Sweeps::Usual, Sweeps::Tiny]));
        settings.max_ended_jobs = dice.pick(&[1, 20, settings.max_ended_jobs]);
        // Keep the faults well apart: a parent job needs many commits, so the cluster must be available for a good part
        // of the time.
        settings.fault_pause_ms = settings.fault_pause_ms.max(600);
        settings
    }

    /// Returns the settings of a simulation with `--pairs`.
    pub(crate) fn with_pairs(seed: u64) -> Self {
        let mut settings = Self::with_steps(seed);
        (settings.steps, settings.pairs) = (Some(Sweeps::Usual), feature::pairs_of(seed));
        settings
    }

    /// Returns the settings of a simulation with `--chat`.
    pub(crate) fn with_chat(seed: u64) -> Self {
        let (mut settings, dice) = (Self::without_nats(seed), Dice::new(seed, "chat settings", 0));
        settings.use_chat(dice.pick(&[Sweeps::Usual, Sweeps::Tiny]));
        settings.window.ids = dice.pick(&[20, 60, 300]);
        settings.window.age_ms = dice.pick(&[500, 2_000, 60_000]);
        settings
    }

    /// Returns the settings of a simulation with `--gateway`.
    pub(crate) fn with_gateway(seed: u64) -> Self {
        let mut settings = Self::with_chat(seed);
        // These faults are scenes that need the network to themselves.
        (settings.faults).retain(|fault| {
            !matches!(
                fault,
                Fault::DamagedLastEntry | Fault::HeldAnswers | Fault::Remove
            )
        });
        settings.faults.push(Fault::Reset);
        settings.fault_pause_ms *= 4;
        settings.has_gateway = true;
        settings
    }

    /// Returns the settings of a simulation with `--rooms`.
    pub(crate) fn with_rooms(seed: u64) -> Self {
        Self {
            has_rooms: true,
            ..Self::with_chat(seed)
        }
    }

    pub(crate) fn use_chat(&mut self, sweeps: Sweeps) {
        self.chat = Some(sweeps);
        self.has_topic_clients = false;
    }

    /// Returns the settings of a simulation with `--restore-queue`. Most seeds use `Sweeps::Tiny`, so that deleting
    /// even a small queue takes many log entries.
    pub(crate) fn with_restores(seed: u64) -> Self {
        let mut settings = Self::without_nats(seed);
        settings.use_steps(if seed % 4 == 3 {
            Sweeps::Usual
        } else {
            Sweeps::Tiny
        });
        settings
    }

    pub(crate) fn use_steps(&mut self, sweeps: Sweeps) {
        self.steps = Some(sweeps);
        self.has_topic_clients = false;
        self.window = WindowLimits::DEFAULT;
        self.retention = Retention::default();
    }

    /// Makes the run use NATS clients.
    pub(crate) fn use_nats(&mut self, nats: Nats) {
        self.nats = Some(nats);
        self.has_topic_clients = false;
        self.interrupts_cleaning = false;
        self.window = WindowLimits::DEFAULT;
        if nats == Nats::Shop {
            // Use a small dedup window, so that the `Shop` clients resend ids that have already expired from the
            // window.
            self.window.ids = 60;
        }
        self.has_latecomer &= nats != Nats::FullWorkQueue;
    }

    /// Keeps all clocks correct. With wrong clocks, the oracle could not determine when a message must expire.
    fn use_true_clocks(&mut self) {
        self.clocks_are_ahead = false;
        for fault in &mut self.faults {
            if matches!(fault, Fault::ClockJump | Fault::ClocksJump) {
                *fault = Fault::Crash;
            }
        }
    }

    /// Makes the run use worker clients, which start after the delay `after`. With a delay, they find groups that other
    /// members have worked on.
    pub(crate) fn use_workers(&mut self, after: Duration) {
        self.workers_after = Some(after);
        self.has_topic_clients = false;
        self.interrupts_cleaning = false;
        self.window = WindowLimits::DEFAULT;
    }

    pub(crate) fn use_queues(&mut self, after: Duration) {
        self.queues_after = Some(after);
        self.has_topic_clients = false;
        self.window = WindowLimits::DEFAULT;
    }

    pub(crate) fn use_tasks(&mut self, tasks: Tasks) {
        self.tasks = Some(tasks);
        self.has_topic_clients = false;
        self.window = WindowLimits::DEFAULT;
        if tasks == Tasks::WithDeletions {
            // Turn retention off. A worker that joins a deleted queue recreates it as a plain topic, and retention
            // would delete the jobs in that topic.
            self.retention = Retention::default();
        }
    }

    fn without_nats(seed: u64) -> Self {
        let dice = Dice::new(seed, "settings", 0);
        let has_topic_clients = dice.permille(500);
        let retention = random_retention(&dice);
        let interrupts_cleaning = has_topic_clients && dice.permille(500);
        // Use longer pauses between faults, because a node starts to clean the log only after it has been the leader
        // for a while.
        let fault_pauses_ms: &[u64] = if interrupts_cleaning {
            &[1_500, 3_000]
        } else {
            &[200, 600, 1_500]
        };
        Self {
            nats: None,
            workers_after: None,
            queues_after: None,
            has_lanes: false,
            has_priorities: false,
            tasks: None,
            steps: None,
            chat: None,
            has_gateway: false,
            has_rooms: false,
            pairs: Vec::new(),
            max_ended_jobs: LimitsEntry::default().max_ended_jobs,
            nodes: dice.pick(&[3, 3, 3, 5]),
            has_latecomer: dice.permille(100),
            clocks_are_ahead: dice.permille(150),
            retention,
            stale_node: None,
            window: random_window_limits(&dice),
            faults: random_fault_mix(&dice),
            fault_pause_ms: dice.pick(fault_pauses_ms),
            has_topic_clients,
            interrupts_cleaning,
        }
    }
}

fn random_fault_mix(dice: &Dice) -> Vec<Fault> {
    let shares = |fault| std::iter::repeat_n(fault, dice.pick(&[0, 1, 1, 2, 4]));
    let mixture: Vec<_> = fault::ALL.into_iter().flat_map(shares).collect();
    if mixture.is_empty() {
        vec![Fault::Crash]
    } else {
        mixture
    }
}

/// Returns how many message ids the nodes remember to detect duplicates, and for how long. Some simulations use low
/// limits, so that ids soon expire.
fn random_window_limits(dice: &Dice) -> WindowLimits {
    if !dice.permille(300) {
        return WindowLimits::DEFAULT;
    }
    WindowLimits {
        ids: dice.pick(&[20, 60, 300]),
        age_ms: dice.pick(&[500, 2_000, 60_000]),
    }
}

/// Returns random limits for the age and the size of the log. With a size limit of 1 byte, records are deleted as soon
/// as possible.
fn random_retention(dice: &Dice) -> Retention {
    let by_bytes = dice.permille(550);
    let by_age = dice.permille(if by_bytes { 200 } else { 600 });
    Retention {
        max_age_ms: by_age.then(|| dice.pick(&[1_000, 3_000, 6_000])),
        max_bytes: by_bytes.then(|| dice.pick(&[1, 20_000, 60_000])),
    }
}

/// Why the follower cannot write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StuckCause {
    FullDisk,
    CutOff,
}

/// The disk space that the log keeps in reserve, in [`Nats::FullWorkQueue`]. It is small, so that a few hundred
/// messages can use it up.
pub(crate) const SMALL_RESERVE_BYTES: u64 = 64 << 10;

/// The size limits of an index segment. They are small, so that a simulation has many index segments and retention has
/// something to delete.
pub(crate) const STATE_LIMITS: StateLimits = StateLimits {
    segment_bytes: 12 << 10,
    segment_entries: 48,
    revoked_names: 4,
    window: WindowLimits::DEFAULT,
};
