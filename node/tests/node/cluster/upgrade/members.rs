//! Members of the group `g` on the topic `t`. They use only commands that the released version already has.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, thread, time::Duration};

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use crate::support::{TIMEOUT, conn::Conn, wait_for};

#[derive(Default)]
struct DeliveryLog {
    /// The highest attempt of each offset.
    attempts: BTreeMap<u64, u64>,
    /// When each acknowledgement was confirmed.
    confirmed: BTreeMap<u64, Instant>,
    /// The invalid deliveries: a repeated attempt number, or a record that was acknowledged before the member joined.
    wrong: Vec<String>,
    is_over: bool,
}

pub(super) struct Members(Arc<Mutex<DeliveryLog>>);

impl Members {
    pub(super) fn start(addresses: &[SocketAddr]) -> Self {
        let seen = Arc::<Mutex<DeliveryLog>>::default();
        for first in 0..2 {
            let (seen, addresses) = (seen.clone(), addresses.to_vec());
            thread::spawn(move || {
                for address in addresses
                    .iter()
                    .cycle()
                    .skip(first)
                    .take_while(|_| !seen.lock().is_over)
                {
                    if let Err(error) = run_member(*address, &seen) {
                        eprintln!("a member has lost {address}: {error}");
                    }
                    thread::park_timeout(Duration::from_millis(20));
                }
            });
        }
        Self(seen)
    }

    pub(super) fn await_progress(&self) {
        let before = self.0.lock().confirmed.len();
        wait_for("the members work", TIMEOUT, || {
            (self.0.lock().confirmed.len() > before).then_some(())
        });
    }

    /// Checks that the members receive `records` distinct records, and that no record is redelivered after its
    /// acknowledgement.
    pub(super) fn verify_deliveries(self, records: usize) {
        wait_for("every record is delivered", TIMEOUT, || {
            (self.0.lock().attempts.len() == records).then_some(())
        });
        let mut seen = self.0.lock();
        seen.is_over = true;
        assert_eq!(seen.wrong, [""; 0]);
    }
}

/// Joins the group, and acknowledges its records until the node sends an unexpected line.
fn run_member(address: SocketAddr, seen: &Mutex<DeliveryLog>) -> io::Result<()> {
    let (joined, mut conn) = (Instant::now(), Conn::connect(address)?);
    conn.try_send(b"SUBSCRIBE t --group g --start --max-deliveries 100\n")?;
    loop {
        let line = conn.try_line()?;
        if let Some(json) = line.strip_prefix("RECORD ") {
            let record: Value = serde_json::from_str(json)?;
            let [offset, attempt] = ["offset", "delivery"].map(|key| record[key].as_u64().expect("a number"));
            let mut seen = seen.lock();
            if seen.attempts.insert(offset, attempt) == Some(attempt)
                || seen.confirmed.get(&offset).is_some_and(|at| *at < joined)
            {
                seen.wrong.push(line);
            }
            drop(seen);
            conn.try_send(format!("ACK t g {offset}\n").as_bytes())?;
        } else if let Some(offset) = line.strip_prefix("OK acked t g ") {
            seen.lock()
                .confirmed
                .insert(offset.parse().expect("an offset"), Instant::now());
        } else if line != "OK subscribed t group g" {
            return Ok(());
        }
    }
}
