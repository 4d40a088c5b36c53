//! Deletes many records from the middle of a topic at once.

use super::Topic;

impl Topic {
    /// Like [`Self::cut_out`] for each of the sorted `offsets`, but moves the later spans only once.
    pub(crate) fn cut_out_all(&mut self, offsets: &[u64]) {
        let Some(&first) = offsets.first() else { return };
        let at = self.spans.partition_point(|span| span.end() <= first);
        let mut later = self.spans.split_off(at);
        for &offset in offsets {
            while let Some(span) = later.pop_front_if(|span| span.first <= offset) {
                self.spans.push_back(span);
            }
            self.cut_out(offset);
        }
        self.spans.append(&mut later);
    }
}
