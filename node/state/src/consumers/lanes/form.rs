//! The encoding of lanes, and their check. All numbers are varints.
//!
//! ```text
//! lanes = parts · sorting · time · count of turns · window · count · { id · lane }* · { id } for each pending record
//! ```

use bytes::BytesMut;
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader},
    put, wire,
};

use super::{
    Lane, LaneId, Lanes,
    sorting::{Earlier, Sorting},
};
use crate::{
    consumers::{
        Consumer, Kind,
        pending::{Pending, Place},
    },
    mutant::{self, Mutant},
};

wire! { Compact:
    struct Sorting { is_behind, holds_jobs, awaits_worker, indexed_to, pending_from, keys_from, again_from, unsorted, has_new_filter, earlier, low, review }
    struct Earlier { parts, from, end }
}

impl Lanes {
    /// Returns about the size of the encoding.
    pub(in crate::consumers) fn encoded_bytes(&self) -> usize {
        let earlier = self.sorting.earlier.iter().map(|split| split.from.len());
        64 * (1 + self.len() + earlier.sum::<usize>())
    }
}

impl Consumer {
    pub(in crate::consumers) fn put_lanes(&self, out: &mut BytesMut) {
        put!(out, self.lanes.is_some());
        let Some(lanes) = &self.lanes else { return };
        put!(
            out,
            lanes.parts,
            lanes.sorting,
            lanes.turns.time,
            lanes.turns.count
        );
        if mutant::is_broken(Mutant::RateNotInCheckpoint) {
            put!(out, super::Window::default());
        } else {
            put!(out, lanes.window);
        }
        put!(out, lanes.len() as u64);
        for (id, lane) in lanes.iter() {
            put!(
                out,
                id,
                lane.name,
                lane.from,
                lane.backlog,
                lane.has_rest,
                lane.free_keys
            );
            put!(
                out,
                lane.window,
                lane.deferred_until_ms,
                lane.opens_ms,
                lane.turn,
                lane.is_above_share
            );
            put!(out, lane.starves_since, lane.last_turn, lane.earlier_turns);
        }
        for pending in self.pending.values() {
            put!(out, pending.lane);
        }
    }

    /// Call it when the pending records and the ledger are read.
    pub(in crate::consumers) fn read_lanes(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        if !reader.flag("has lanes")? {
            return Ok(());
        }
        let mut lanes = Lanes::default();
        (lanes.parts, lanes.sorting) = reader.get("lanes")?;
        (lanes.turns.time, lanes.turns.count) = reader.get("turns")?;
        lanes.window = reader.get("rate")?;
        for _ in 0..reader.count("lanes")? {
            let (id, what): (LaneId, _) = (reader.get("lane")?, "lane");
            if (id as usize) < lanes.all.len() || id as usize > 4 * wiber_protocol::lanes::MAX_LANES {
                return Err(DecodeError::unknown(what, id));
            }
            lanes.all.resize_with(id as usize, || None);
            lanes.all.push(Some(Lane {
                name: reader.get(what)?,
                from: reader.get(what)?,
                backlog: reader.get(what)?,
                has_rest: reader.get(what)?,
                free_keys: reader.get(what)?,
                window: reader.get(what)?,
                deferred_until_ms: reader.get(what)?,
                opens_ms: reader.get(what)?,
                turn: reader.get(what)?,
                is_above_share: reader.get(what)?,
                starves_since: reader.get(what)?,
                last_turn: reader.get(what)?,
                earlier_turns: reader.get(what)?,
                ..Lane::default()
            }));
        }
        for offset in self.pending.keys().copied().collect::<Vec<_>>() {
            let id: LaneId = reader.get("lane of a job")?;
            match (lanes.all.get(id as usize), self.pending.get_mut(&offset)) {
                (Some(Some(_)), Some(pending)) => pending.lane = id,
                _ => return Err(DecodeError::unknown("lane of a job", id)),
            }
        }
        self.lanes = Some(self.completed(lanes).into());
        Ok(())
    }

    /// Adds what follows from the saved fields of `lanes`, the pending records and the settings.
    fn completed(&self, mut lanes: Lanes) -> Lanes {
        lanes.turns.has_holders = self.kind == Kind::Group;
        if let Some(ledger) = &self.ledger {
            lanes.resolve(&self.definition.settings, &ledger.special_lanes);
        }
        for (offset, pending) in self.pending.iter() {
            lanes.count(*offset, pending, true);
        }
        let settings: Vec<_> = lanes
            .iter()
            .map(|(id, lane)| (id, lanes.settings_of(&lane.name)))
            .collect();
        for (id, settings) in settings {
            lanes.edit(id).settings = settings;
        }
        for (id, lane) in (0..).zip(&mut lanes.all) {
            let Some(lane) = lane else {
                lanes.free.insert(id);
                continue;
            };
            lanes.ids.insert(lane.name.clone(), id);
            lanes.backlog += lane.backlog;
            lanes.turns.index(id, lane);
        }
        lanes.changed = Vec::new();
        lanes
    }

    /// Returns whether the lists and sums of the lanes agree with what is saved of them.
    pub(in crate::consumers) fn lanes_agree(&self) -> bool {
        if self.lanes.is_none() {
            let is_in_lane = |pending: &Pending| pending.lane > 0 || pending.place == Place::Due;
            return !self.pending.values().any(is_in_lane);
        }
        let (mut saved, mut restored) = (
            BytesMut::new(),
            Self {
                kind: self.kind,
                definition: self.definition.clone(),
                pending: self.pending.clone(),
                ledger: self.ledger.clone(),
                ..Self::default()
            },
        );
        self.put_lanes(&mut saved);
        restored.read_lanes(&mut Reader::new(saved.freeze())).is_ok() && restored.lanes == self.lanes
    }
}
