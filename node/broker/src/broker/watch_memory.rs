//! Measures this node's memory, logs when it runs low, and tells the other members while it is short.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use wiber_protocol::{ids::RaftId, membership::Member, rpc::Request};
use wiber_state::mutant::{self, Mutant};

use super::Broker;
use crate::{platform::runtime, replica::Replica, write::memory::level::Level};

const PERIOD: Duration = Duration::from_secs(1);
/// The period while memory is low but not short yet. A flood of new topics can take tens of megabytes in a second.
const LOW_PERIOD: Duration = Duration::from_millis(100);
/// While memory is ample and no entry is applied, only each of this many periods begins with a measurement.
const IDLE_PERIODS: u32 = 5;

impl Broker {
    /// Keeps the members' knowledge of this node's memory up to date. Runs forever, unless the machine has no gauge.
    pub async fn watch_memory(self: Arc<Self>) {
        let Some(gauge) = &self.machine.memory else {
            return;
        };
        let replica = self.await_replica().await;
        let mut level = Level::Ample;
        loop {
            let applied = replica.applied_index();
            let gauge = gauge.clone();
            // A measurement can fail for a moment, for example at the limit of open files. The last level then holds.
            if let Ok(Some(memory)) = runtime::blocking(move || gauge()).await {
                let earlier = level;
                level = earlier.next(memory);
                *replica.memory.own.lock() = Some((memory, level));
                if level != earlier {
                    if let Some(warning) = level.warning(&self.local.member.name) {
                        tracing::warn!(target: "node", own_bytes = memory.own_bytes, allowed_bytes = memory.allowed_bytes, "{warning}");
                    } else {
                        tracing::info!(target: "node", "memory is no longer low");
                    }
                    self.board.notify_changed();
                }
            }
            if level == Level::Short {
                announce_shortage(&replica).await;
            }
            let period = if level == Level::Low { LOW_PERIOD } else { PERIOD };
            for _ in 0..IDLE_PERIODS {
                replica.await_period(period).await;
                if level != Level::Ample || replica.applied_index() != applied {
                    break;
                }
            }
        }
    }
}

async fn announce_shortage(replica: &Replica) {
    replica.memory.note_shortage(replica.own);
    if mutant::is_broken(Mutant::MemoryShortageUntold) {
        return;
    }
    let members = replica.raft.state(|state| state.membership()).members;
    let others = members.iter().filter(|(id, _)| **id != replica.own);
    join_all(others.map(|(id, member)| send_notice(replica, *id, member))).await;
}

async fn send_notice(replica: &Replica, id: RaftId, member: &Member) {
    let Some(link) = replica.links.get(member) else {
        return;
    };
    if link.connected().is_none() {
        return;
    }
    let sent = link.call(Request::ShortOfMemory, Some(id), replica.timings.comparison);
    if let Err(error) = sent.await {
        tracing::debug!(target: "rpc", "cannot tell {} that memory is short: {error}", member.name);
    }
}
