//! Finds out why a node sends no records. Either there are no new records, or the node has stopped receiving them, for
//! example because its disk is full or it is cut off from the other nodes.

use tokio::time::{Instant, sleep};

use crate::{Inner, reasons::Reason};

/// The longest pause between two checks of whether a silent node has the newest records, as a multiple of
/// [`crate::ClientOptions::keepalive`]. The pause starts at `keepalive`, and doubles each time.
const MAX_CHECK_KEEPALIVES: u32 = 4;

impl Inner {
    /// Waits until another node has newer records than `node`, so that a reader can switch to it. Returns the reason
    /// and the other node. Keeps waiting while the cluster has no majority, because no node can then confirm that it is
    /// up to date.
    ///
    /// `is_shared` means that the reader is on a shared connection. Such readers reuse each other's comparisons of the
    /// nodes.
    ///
    /// If `key` is given, only that key is read for the comparison, because the user might lack the right to read other
    /// keys.
    pub(crate) async fn await_newer_node(
        &self,
        node: usize,
        pattern: &str,
        key: Option<&str>,
        is_shared: bool,
    ) -> (Reason, usize) {
        let mut pause = self.options.keepalive;
        loop {
            sleep(pause).await;
            pause = (pause * 2).min(self.options.keepalive * MAX_CHECK_KEEPALIVES);
            // Skip the check if the client has only one node, because there is no node to switch to.
            if self.nodes.count() < 2 {
                continue;
            }
            // Box the check's future. Otherwise every waiting reader would need memory for it, even while no check
            // runs.
            let check = |node| Box::pin(self.check_newest(node, pattern, key, is_shared));
            let Err(reason) = check(node).await else {
                continue;
            };
            let mut better = node;
            for _ in 1..self.nodes.count() {
                better = self.next_node_after(better);
                if check(better).await.is_ok() {
                    self.set_preferred_node(better);
                    return (reason, better);
                }
            }
        }
    }

    async fn check_newest(
        &self,
        at: usize,
        pattern: &str,
        key: Option<&str>,
        is_shared: bool,
    ) -> Result<(), Reason> {
        if !is_shared {
            return self.check_up_to_date(at, pattern, key).await;
        }
        let node = self.nodes.get(at);
        let mut last = node.has_newest.lock().await;
        match &*last {
            Some((answer, at)) if at.elapsed() < self.options.keepalive / 2 => answer.clone(),
            _ => {
                let answer = self.check_up_to_date(at, pattern, key).await;
                *last = Some((answer.clone(), Instant::now()));
                answer
            }
        }
    }
}
