//! Hand-written deserialisation for the tagged enums of the cluster view, such as [`LiveFrame`]. The code that Serde
//! derives for tagged enums uses more memory and makes the wasm file larger.

use serde::Deserialize;

use super::{Change, ClusterView, LiveFrame, ProcessState};

/// The error for a missing field that the variant requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the field {field:?} of a {tag:?} is missing")]
pub(super) struct MissingField {
    tag: &'static str,
    field: &'static str,
}

/// Returns the value of the field. If it is missing, returns an error that names the tag and the field.
fn required_field<T>(value: Option<T>, tag: &'static str, field: &'static str) -> Result<T, MissingField> {
    value.ok_or(MissingField { tag, field })
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum FrameTag {
    Snapshot,
    Change,
}

#[derive(Deserialize)]
pub(super) struct FlatFrame {
    event: FrameTag,
    view: Option<ClusterView>,
    seq: Option<u64>,
    at_ms: Option<i64>,
    change: Option<Change>,
}

impl TryFrom<FlatFrame> for LiveFrame {
    type Error = MissingField;

    fn try_from(flat: FlatFrame) -> Result<Self, MissingField> {
        Ok(match flat.event {
            FrameTag::Snapshot => Self::Snapshot {
                view: required_field(flat.view, "snapshot", "view")?,
            },
            FrameTag::Change => Self::Change {
                seq: required_field(flat.seq, "change", "seq")?,
                at_ms: required_field(flat.at_ms, "change", "at_ms")?,
                change: required_field(flat.change, "change", "change")?,
            },
        })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ProcessTag {
    Stopped,
    Starting,
    Running,
    Exited,
}

#[derive(Deserialize)]
pub(super) struct FlatProcess {
    state: ProcessTag,
    pid: Option<u32>,
    by_gateway: Option<bool>,
    how: Option<String>,
    at_ms: Option<i64>,
    expected: Option<bool>,
}

impl TryFrom<FlatProcess> for ProcessState {
    type Error = MissingField;

    fn try_from(flat: FlatProcess) -> Result<Self, MissingField> {
        Ok(match flat.state {
            ProcessTag::Stopped => Self::Stopped,
            ProcessTag::Starting => Self::Starting {
                pid: required_field(flat.pid, "starting", "pid")?,
            },
            ProcessTag::Running => Self::Running {
                pid: required_field(flat.pid, "running", "pid")?,
                by_gateway: required_field(flat.by_gateway, "running", "by_gateway")?,
            },
            ProcessTag::Exited => Self::Exited {
                how: required_field(flat.how, "exited", "how")?,
                at_ms: required_field(flat.at_ms, "exited", "at_ms")?,
                expected: required_field(flat.expected, "exited", "expected")?,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use serde::{Serialize, de::DeserializeOwned};
    use wiber_protocol::status::{Formation, Role};

    use super::*;
    use crate::fixture::{at_positions, cluster, killed_node, live_node, unstarted_node};

    fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(value: &T) {
        let text = serde_json::to_string(value).expect("it can be written");
        assert_eq!(&serde_json::from_str::<T>(&text).expect(&text), value);
    }

    #[test]
    fn every_frame_survives_a_round_trip() {
        let mut waiting = live_node("n4", Role::Learner, 0);
        if let Some(status) = &mut waiting.status {
            status.formation = Formation::Waiting {
                missing: vec!["n3".into()],
            };
        }
        let starting = crate::view::NodeView {
            process: ProcessState::Starting { pid: 7 },
            ..unstarted_node("n5")
        };
        let nodes = vec![
            at_positions(live_node("n1", Role::Leader, 7), [1, 2, 3, 4]),
            killed_node("n2", false),
            unstarted_node("n3"),
            waiting,
            starting,
        ];
        assert_round_trip(&LiveFrame::Snapshot {
            view: cluster(&nodes),
        });
        let change = Change {
            nodes,
            records_per_s: Some(0.5),
            ..Change::default()
        };
        assert_round_trip(&LiveFrame::Change {
            seq: 9,
            at_ms: -1,
            change,
        });
    }

    #[test]
    fn the_json_has_the_tag_beside_the_fields() {
        let frame = LiveFrame::Change {
            seq: 2,
            at_ms: 3,
            change: Change::default(),
        };
        let text = serde_json::to_string(&frame).expect("it can be written");
        assert_eq!(text, r#"{"event":"change","seq":2,"at_ms":3,"change":{}}"#);
        let event = crate::view::ClusterEvent {
            seq: 1,
            at_ms: 2,
            order: 2_000,
            node: None,
            term: 3,
            text: "n2 ended.".into(),
            alarm: true,
        };
        let change = Change {
            cluster_events: vec![event],
            ..Change::default()
        };
        let text = serde_json::to_string(&change).expect("it can be written");
        assert_eq!(
            text,
            r#"{"happenings":[{"seq":1,"at_ms":2,"order":2000,"node":null,"term":3,"text":"n2 ended.","alarm":true}]}"#
        );
        let exited = ProcessState::Exited {
            how: "exit status 2".into(),
            at_ms: 4,
            expected: false,
        };
        let text = serde_json::to_string(&exited).expect("it can be written");
        assert_eq!(
            text,
            r#"{"state":"exited","how":"exit status 2","at_ms":4,"expected":false}"#
        );
    }

    #[test]
    fn a_frame_without_a_required_field_is_rejected() {
        let read = serde_json::from_str::<LiveFrame>;
        let missing = read(r#"{"event":"change","seq":2,"at_ms":3}"#)
            .expect_err("no change")
            .to_string();
        assert!(missing.contains("\"change\""), "{missing}");
        assert!(read(r#"{"event":"snapshot"}"#).is_err());
        assert!(read(r#"{"event":"other"}"#).is_err());
        assert!(read(r#"{"seq":2}"#).is_err());
    }
}
