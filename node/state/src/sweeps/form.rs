//! The encoding of the sweeps in a checkpoint. All numbers are varints.
//!
//! ```text
//! sweeps = count · { topic bytes · log_index · uncounted option · task }*
//! task   = kind: u8 · by kind:
//!          all, key, filter    [text bytes] · next · before · keep · has_consumers flag
//!          pending             consumer bytes · offset · subjects option
//!          unwanted            offset · again flag
//!          deletion, schedules
//! ```

use bytes::{BufMut, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader, put_bytes, put_option, put_optional_text, put_varint, put_varints},
    pattern::Pattern,
};

use super::{Sweep, Sweeps, Task};
use crate::topic::{Keys, Purge};

const ALL: u8 = 0;
const KEY: u8 = 1;
const FILTER: u8 = 2;
const PENDING: u8 = 3;
const DELETION: u8 = 4;
const UNWANTED: u8 = 5;
const SCHEDULES: u8 = 6;

impl Sweeps {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_varint(out, self.queue.len() as u64);
        for sweep in &self.queue {
            put_bytes(out, sweep.topic.as_bytes());
            put_varint(out, sweep.log_index);
            put_option(out, sweep.uncounted);
            sweep.task.put(out);
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut sweeps = Self::default();
        for _ in 0..reader.count("sweeps")? {
            sweeps.push(Sweep {
                topic: reader.string("swept topic")?.into(),
                log_index: reader.varint("sweep entry")?,
                uncounted: reader.option("swept records")?,
                task: Task::read(reader)?,
            });
        }
        Ok(sweeps)
    }
}

impl Task {
    fn put(&self, out: &mut BytesMut) {
        let mut head = |kind, text: Option<&str>| {
            out.put_u8(kind);
            if let Some(text) = text {
                put_bytes(out, text.as_bytes());
            }
        };
        match self {
            Self::Records(purge, has_consumers) => {
                match &purge.keys {
                    Keys::All => head(ALL, None),
                    Keys::One(key) => head(KEY, Some(key)),
                    Keys::Matching(filter) => head(FILTER, Some(filter.as_str())),
                }
                put_varints(out, &[purge.next, purge.before, purge.keep]);
                out.put_u8(u8::from(*has_consumers));
            }
            Self::Pending(consumer, offset, purged) => {
                head(PENDING, Some(consumer));
                put_varint(out, *offset);
                put_optional_text(out, purged.as_ref().map(Pattern::as_str));
            }
            Self::Deletion => head(DELETION, None),
            Self::Unwanted(offset, again) => {
                head(UNWANTED, None);
                put_varint(out, *offset);
                out.put_u8(u8::from(*again));
            }
            Self::Schedules => head(SCHEDULES, None),
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let keys = match reader.u8("sweep kind")? {
            ALL => Keys::All,
            KEY => Keys::One(reader.string("swept key")?),
            FILTER => {
                let filter = Pattern::new(&reader.string("sweep filter")?);
                Keys::Matching(filter.map_err(|_| DecodeError::unknown("sweep filter", FILTER))?)
            }
            PENDING => {
                let consumer = reader.string("swept consumer")?;
                let (offset, purged) = (
                    reader.varint("swept offset")?,
                    reader.optional_text("purged subjects")?,
                );
                return Ok(Self::Pending(
                    consumer.into(),
                    offset,
                    purged.and_then(|text| Pattern::new(&text).ok()),
                ));
            }
            DELETION => return Ok(Self::Deletion),
            UNWANTED => {
                return Ok(Self::Unwanted(
                    reader.varint("swept offset")?,
                    reader.flag("sweeps again")?,
                ));
            }
            SCHEDULES => return Ok(Self::Schedules),
            other => return Err(DecodeError::unknown("sweep kind", other)),
        };
        let purge = Purge {
            keys,
            next: reader.varint("sweep start")?,
            before: reader.varint("sweep end")?,
            keep: reader.varint("kept records")?,
        };
        Ok(Self::Records(purge, reader.flag("sweep has consumers")?))
    }
}
