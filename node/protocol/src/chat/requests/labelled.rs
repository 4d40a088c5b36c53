//! A page of news together with its labels. The released [`Changes`] cannot grow.

use std::ops::{Deref, DerefMut};

use super::Response;
use crate::chat::{
    calls::{Changes, Reply},
    labels::Labels,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LabelledChanges {
    pub changes: Changes,
    pub labels: Labels,
}

impl LabelledChanges {
    pub fn from_response(response: Response) -> Option<Self> {
        match response {
            Response::Reply(Reply::News(changes)) => Some(changes.into()),
            Response::Labelled(labels, Reply::News(changes)) => Some(Self { changes, labels }),
            _ => None,
        }
    }
}

impl From<Changes> for LabelledChanges {
    fn from(changes: Changes) -> Self {
        Self {
            changes,
            labels: Labels::default(),
        }
    }
}

impl From<LabelledChanges> for Response {
    fn from(LabelledChanges { changes, labels }: LabelledChanges) -> Self {
        if labels == Labels::default() {
            return Self::Reply(Reply::News(changes));
        }
        Self::Labelled(labels, Reply::News(changes))
    }
}

impl Deref for LabelledChanges {
    type Target = Changes;

    fn deref(&self) -> &Changes {
        &self.changes
    }
}

impl DerefMut for LabelledChanges {
    fn deref_mut(&mut self) -> &mut Changes {
        &mut self.changes
    }
}
