//! The cluster membership, as stored in the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::{
    codec::{DecodeError, Fixed, Reader, Wire},
    ids::RaftId,
};

/// The name and the address of a cluster member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The member's name in `cluster.yaml`, e.g. `n1`.
    pub name: String,
    pub host: String,
    /// The client port. The port for node-to-node requests is computed from it, see
    /// [`crate::config::NodeSpec::rpc_port`].
    pub port: u16,
}

/// A cluster membership. It has one set of voters, or two while a membership change is in progress (joint consensus).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    pub voter_sets: Vec<BTreeSet<RaftId>>,
    /// All members: both voters and learners.
    pub members: BTreeMap<RaftId, Member>,
}

crate::wire! { Fixed:
    struct Member { name, host, port }
    struct Membership { voter_sets, members }
}

impl Membership {
    /// Returns whether a majority of each set of voters `agrees`.
    pub fn is_majority(&self, agrees: impl Fn(RaftId) -> bool) -> bool {
        self.voter_sets
            .iter()
            .all(|set| set.iter().filter(|id| agrees(**id)).count() * 2 > set.len())
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.put(&mut out);
        out.freeze()
    }

    /// Decodes a membership that spans all of `bytes`.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let membership = Self::read(&mut reader, "membership")?;
        reader.finish("membership")?;
        Ok(membership)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joint_membership_decodes_to_itself() {
        let member = |name: &str| Member {
            name: name.into(),
            host: "127.0.0.1".into(),
            port: 9101,
        };
        let membership = Membership {
            voter_sets: vec![[RaftId(1), RaftId(2)].into(), [RaftId(2), RaftId(3)].into()],
            members: [
                (RaftId(1), member("n1")),
                (RaftId(2), member("n2")),
                (RaftId(3), member("n3")),
            ]
            .into(),
        };
        assert_eq!(Membership::decode(membership.encode()), Ok(membership));
    }
}
