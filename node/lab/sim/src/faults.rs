//! Injects faults into the cluster. Each simulation uses only some kinds of faults, because with all kinds at once the
//! cluster would never reach certain states.
//!
//! The faults never exceed what Raft tolerates. All machines can crash or lose power at once. But a data folder is
//! deleted only after all nodes have recovered from the previous data loss.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use tokio::time::{sleep, timeout};
use wiber_memory_disk::DiskOp;

use crate::{
    clients::Clients,
    cluster::Cluster,
    count::Count,
    dice::Dice,
    directed,
    host::{DamagePlace, Host, ProcessEnd},
    members,
    network::Noise,
    say,
    settings::Fault,
    wait::until,
};

/// The fault injector of one simulation.
pub(crate) struct Faults {
    cluster: Cluster,
    clients: Clients,
    dice: Dice,
}

impl Faults {
    pub(crate) fn new(clients: &Clients) -> Self {
        let cluster = &clients.cluster;
        Self {
            clients: clients.clone(),
            cluster: cluster.clone(),
            dice: Dice::new(cluster.world.seed(), "faults", 0),
        }
    }

    /// Injects faults until this task is aborted. Faults can overlap, because the next fault starts without waiting for
    /// the previous fault to end.
    pub(crate) async fn run(self) {
        let faults = Arc::new(self);
        let settings = faults.cluster.world.settings();
        loop {
            sleep(faults.dice.duration_between(5, settings.fault_pause_ms)).await;
            let fault = faults.dice.pick(&settings.faults);
            tokio::spawn(directed::check_read_index(
                faults.cluster.clone(),
                faults.some_host().index,
            ));
            let striking = faults.clone();
            tokio::spawn(async move { striking.inject_fault(fault).await });
        }
    }

    fn some_host(&self) -> &Host {
        &self.cluster.hosts[self.dice.index(self.cluster.hosts.len())]
    }

    fn count(&self, count: Count) {
        self.cluster.world.count(count);
    }

    async fn inject_fault(&self, fault: Fault) {
        let host = self.some_host();
        say!(
            self.cluster.world,
            "FAULT",
            "{fault:?} (at {} if the fault affects one node)",
            host.name
        );
        match fault {
            Fault::Crash => self.end_node_process(host, ProcessEnd::Kill, Count::CrashAnywhere),
            Fault::PowerLoss => self.end_node_process(host, ProcessEnd::PowerLoss, Count::PowerLossOne),
            Fault::Restart => self.end_node_process(host, ProcessEnd::Orderly, Count::Restart),
            Fault::CrashAtAwait => {
                if let Some(process) = host.process() {
                    process.die_after_polls(self.dice.between(0, 300));
                }
            }
            Fault::CrashAtDiskStep => host.die_after_disk_steps(self.dice.between(1, 40), false),
            Fault::PowerLossAtDiskStep => host.die_after_disk_steps(self.dice.between(1, 40), true),
            Fault::PowerLossOfAll => {
                self.count(Count::PowerLossAll);
                for host in self.cluster.hosts.iter() {
                    host.end_process(ProcessEnd::PowerLoss);
                }
            }
            Fault::Wipe => {
                if self.cluster.may_lose_a_node() {
                    self.end_node_process(host, ProcessEnd::Wipe, Count::Wipe);
                }
            }
            Fault::Rebuild if self.cluster.may_lose_a_node() => host.end_process(ProcessEnd::Rebuild),
            Fault::FileDamage | Fault::FileRot if self.cluster.may_lose_a_node() => {
                host.damage_file(fault == Fault::FileDamage);
            }
            Fault::Rebuild | Fault::FileDamage | Fault::FileRot => {}
            Fault::Damage | Fault::Rot => self.damage(host, fault),
            Fault::DamagedLastEntry => directed::damage_last_entry(&self.cluster, &self.dice).await,
            Fault::HeldAnswers => directed::hold_answers(&self.clients, &self.dice).await,
            Fault::Remove => members::remove_and_add(&self.cluster, host, &self.dice).await,
            Fault::Pause => self.pause(host).await,
            Fault::SlowDisk => {
                self.count(Count::SlowDisk);
                host.sync_ms.store(self.dice.between(5, 400), Relaxed);
                self.sleep_for_fault_duration(2_000).await;
                host.sync_ms.store(1, Relaxed);
            }
            Fault::HungDisk => self.hang(host).await,
            Fault::FullDisk => {
                self.count(Count::FullDisk);
                host.set_free_bytes(Some(self.dice.between(0, 30_000)));
                self.sleep_for_fault_duration(3_000).await;
                host.set_free_bytes(None);
            }
            Fault::FailedSync => host.fail_next(DiskOp::Sync),
            Fault::FailedDirSync => host.fail_next(DiskOp::DirSync),
            Fault::FailedWrite => host.fail_next(DiskOp::Write),
            Fault::ClockJump => {
                self.count(Count::ClockJump);
                let by_us = self.random_clock_jump_us();
                // Correct a clock more often than setting it wrong, so that a majority of the clocks usually agrees.
                if self.dice.permille(600) {
                    host.clock.reset_to_true_time();
                } else {
                    host.clock.jump(by_us);
                }
            }
            Fault::ClocksJump => {
                self.count(Count::ClocksJump);
                let by_us = self.random_clock_jump_us();
                for host in self.cluster.hosts.iter() {
                    host.clock.reset_to_true_time();
                    host.clock.jump(by_us);
                }
                // Give cluster time some seconds to follow the wrong wall clocks. Then correct them. Cluster time must
                // return to the true time.
                self.sleep_for_fault_duration(12_000).await;
                for host in self.cluster.hosts.iter() {
                    host.clock.reset_to_true_time();
                    self.sleep_for_fault_duration(500).await;
                }
            }
            Fault::Noise => {
                self.cluster.network.set_noise(self.random_noise());
                self.sleep_for_fault_duration(4_000).await;
                self.cluster.network.set_noise(Noise::default());
            }
            Fault::Reset => self.cluster.network.reset_random_connection(),
            Fault::Split | Fault::OneWay | Fault::Bridge => self.partition(fault).await,
        }
    }

    /// Flips a bit on the host's disk. With [`Fault::Damage`], the node finds the damage at its next start. With
    /// [`Fault::Rot`], the node keeps running.
    fn damage(&self, host: &Host, fault: Fault) {
        if !self.cluster.may_lose_a_node() {
            return;
        }
        if fault == Fault::Rot {
            let leader = self.cluster.hosts.iter().find(|host| host.leads());
            let leader = leader.filter(|_| self.dice.permille(500));
            return leader.map_or(host, Arc::as_ref).damage(DamagePlace::AnySegment);
        }
        host.damage(self.dice.pick(&[
            DamagePlace::AnySegment,
            DamagePlace::AnySegment,
            DamagePlace::LastEntry,
            DamagePlace::Slot,
        ]));
        host.end_process(ProcessEnd::Kill);
    }

    fn end_node_process(&self, host: &Host, end: ProcessEnd, count: Count) {
        if host.is_running() {
            self.count(count);
            host.end_process(end);
        }
    }

    /// Returns a random number of microseconds, up to an hour in either direction.
    fn random_clock_jump_us(&self) -> i64 {
        i64::try_from(self.dice.between(0, 7_200_000_000)).unwrap_or(0) - 3_600_000_000
    }

    async fn sleep_for_fault_duration(&self, longest_ms: u64) {
        sleep(self.dice.duration_between(10, longest_ms)).await;
    }

    /// Makes the host's disk hang for a random time. Some hangs end before the node notices them.
    async fn hang(&self, host: &Host) {
        self.count(Count::HungDisk);
        host.disk_hangs.store(true, Relaxed);
        let lasts = self.dice.duration_between(10, self.dice.pick(&[2_000, 15_000]));
        // Stop waiting as soon as the disk is healed, which happens when the fault phase ends. Otherwise this task
        // could wake up during a later scenario, and end the hang that this scenario injected.
        drop(timeout(lasts, until(|| !host.disk_hangs.load(Relaxed))).await);
        host.disk_hangs.store(false, Relaxed);
    }

    async fn pause(&self, host: &Host) {
        let Some(process) = host.process() else { return };
        self.count(Count::Pause);
        process.pause();
        self.sleep_for_fault_duration(2_000).await;
        process.resume();
    }

    fn random_noise(&self) -> Noise {
        let chance = |most| {
            if self.dice.permille(500) {
                self.dice.between(0, most)
            } else {
                0
            }
        };
        Noise {
            distance_ms: 0,
            latency_ms: self.dice.pick(&[0, 1, 5, 30]),
            drop: chance(200),
            duplicate: chance(200),
            reorder: chance(200),
            delay: chance(200),
            delay_ms: self.dice.pick(&[2, 20, 300]),
        }
    }

    async fn partition(&self, fault: Fault) {
        let network = &self.cluster.network;
        let size = self.cluster.hosts.len();
        let lonely = self.dice.index(size);
        let other = (lonely + 1 + self.dice.index(size - 1)) % size;
        match fault {
            Fault::Split => {
                self.count(Count::PartitionSymmetric);
                for host in (0..size).filter(|host| *host != lonely) {
                    network.block(lonely, host);
                    network.block(host, lonely);
                }
            }
            Fault::OneWay => {
                self.count(Count::PartitionOneWay);
                let all = self.dice.permille(500);
                let outward = self.dice.permille(500);
                for host in (0..size).filter(|host| *host != lonely && (all || *host == other)) {
                    let (from, to) = if outward { (lonely, host) } else { (host, lonely) };
                    network.block(from, to);
                }
            }
            // `Fault::Bridge`: two nodes cannot reach each other, but each of them can reach all other nodes.
            _ => {
                self.count(Count::PartitionBridge);
                network.block(lonely, other);
                network.block(other, lonely);
            }
        }
        self.sleep_for_fault_duration(4_000).await;
        network.unblock_all();
    }
}
