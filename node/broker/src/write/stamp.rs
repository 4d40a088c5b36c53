//! Stamps each record that a client sends with this node's name, the times of its clocks, and its Lamport time. Also
//! generates an id if the client sent none.

use std::{
    fmt::Write as _,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use wiber_protocol::{
    chat::op::ChatOp,
    group_op::GroupOp,
    record::{Extras, Record},
    stream_op::StreamOp,
    topic_op::TopicAction,
    work_op::{Receipt, Verdict, WorkAction, WorkOp},
};
use wiber_state::{
    Key,
    mutant::{self, Mutant},
};

use crate::clock::{ClusterClock, Lamport, Moment};

/// Creates the records that clients publish, with this node's stamps.
pub struct Stamper {
    node: Arc<str>,
    clock: Arc<ClusterClock>,
    lamport: Arc<Lamport>,
    /// The beginning of every generated id: the node's name and a random number. The number changes with every start of
    /// the process, so that ids never repeat.
    id_prefix: String,
    /// How many ids this process has generated so far.
    generated: AtomicU64,
}

impl Stamper {
    /// Creates a stamper. `run` is a random number that identifies this process. It becomes part of the generated ids.
    pub fn new(node: String, clock: Arc<ClusterClock>, lamport: Arc<Lamport>, run: u64) -> Self {
        let id_prefix = format!("{node}-{:012x}-", run & 0xffff_ffff_ffff);
        Self {
            node: node.into(),
            clock,
            lamport,
            id_prefix,
            generated: AtomicU64::new(0),
        }
    }

    /// Returns the name of this node.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Reads the clocks once, for all records that arrived together.
    pub fn moment(&self) -> Moment {
        self.clock.moment()
    }

    /// Creates the record of a message. `id` is the client's id. Without one, the record gets a generated id.
    pub fn record(&self, moment: &Moment, topic: Arc<str>, id: Option<&str>, body: Bytes) -> Record {
        Record {
            id: id.map_or_else(|| self.generate_id(), str::to_owned),
            client_id: id.is_some() && !mutant::is_broken(Mutant::DedupOff),
            body,
            ..self.stamped(moment, topic)
        }
    }

    /// Creates the record of a change to a consumer group.
    pub fn group_op(&self, moment: &Moment, topic: Arc<str>, op: GroupOp) -> Record {
        Record {
            group_op: Some(op),
            ..self.stamped(moment, topic)
        }
    }

    /// Creates the record of a change to a topic. `id` is the id that the client gave to this request, if any.
    pub fn topic_op(&self, moment: &Moment, topic: Arc<str>, id: Option<&str>, op: TopicAction) -> Record {
        let extras = Extras {
            topic_op: Some(op),
            ..Extras::default()
        };
        Record {
            extras: extras.boxed(),
            ..self.record(moment, topic, id, Bytes::new())
        }
    }

    /// Creates the record of a change that concerns people.
    pub(crate) fn chat_op(&self, topic: &str, op: ChatOp) -> Record {
        let extras = Extras {
            chat_op: Some(Box::new(op)),
            ..Extras::default()
        };
        Record {
            extras: extras.boxed(),
            ..self.stamped(&self.moment(), topic.into())
        }
    }

    /// Creates the record of a change to a stream or a consumer.
    pub fn stream_op(&self, stream: &str, op: StreamOp) -> Record {
        let extras = Extras {
            stream_op: Some(Box::new(op)),
            ..Extras::default()
        };
        Record {
            extras: extras.boxed(),
            ..self.stamped(&self.moment(), stream.into())
        }
    }

    /// Creates the record of a change to a group in log format 3.
    pub fn work_op(&self, key: &Key, action: WorkAction) -> Record {
        self.work_op_at(&self.moment(), key, action)
    }

    pub(crate) fn work_op_at(&self, moment: &Moment, key: &Key, action: WorkAction) -> Record {
        let op = WorkOp {
            group: key.listed_name(),
            action,
        };
        let extras = Extras {
            work_op: Some(Box::new(op)),
            ..Extras::default()
        };
        Record {
            extras: extras.boxed(),
            ..self.stamped(moment, key.topic.clone())
        }
    }

    /// Creates the record that acknowledges a job in the same commit as the job's results. The results must follow this
    /// record in the same atomic batch.
    pub fn finish_record(&self, key: &Key, receipt: Receipt) -> Record {
        let mut record = self.work_op(
            key,
            WorkAction::Answer {
                receipt,
                verdict: Verdict::Ack,
            },
        );
        record.extras.get_or_insert_default().with_next = true;
        record
    }

    /// Replaces the stamps of a delayed record when it is due. With its original timestamps, the record would be older
    /// than the records before it in the topic.
    pub(crate) fn restamp(&self, moment: &Moment, record: Record) -> Record {
        Record {
            id: record.id,
            headers: record.headers,
            binary_safe: record.binary_safe,
            extras: record.extras,
            body: record.body,
            ..self.stamped(moment, record.topic)
        }
    }

    /// Creates a record for `topic` with this node's id and the timestamps. All other fields have their defaults.
    pub(crate) fn stamped(&self, moment: &Moment, topic: Arc<str>) -> Record {
        Record {
            topic,
            node: self.node.clone(),
            ts_us: moment.ts_us,
            corrected_us: moment.corrected_us,
            error_bound_us: moment.error_bound_us,
            synchronised: moment.synchronised,
            lamport: self.lamport.tick(),
            ..Record::default()
        }
    }

    fn generate_id(&self) -> String {
        let count = self.generated.fetch_add(1, Ordering::Relaxed) + 1;
        // Build the string by hand, because `format!` would allocate twice.
        let mut id = String::with_capacity(self.id_prefix.len() + 12);
        id.push_str(&self.id_prefix);
        write!(id, "{count}").expect("a string takes any text");
        id
    }
}
