//! Decides for each frame between nodes whether it is delivered, delayed, lost, repeated or reordered.

use bytes::Bytes;
use std::time::Duration;
use wiber_protocol::{
    event::RpcKind,
    rpc::{Body, Frame},
};

use super::{Network, pipe::Pipe};
use crate::{count::Count, say};

/// How strongly the network disturbs frames: its latency, and the probability of each disturbance.
#[derive(Clone, Copy, Debug)]
pub struct Noise {
    /// Minimum latency of every frame, for nodes that are far from each other.
    pub distance_ms: u64,
    /// Maximum latency of a frame that is not disturbed, in addition to `distance_ms`.
    pub latency_ms: u64,
    /// The probability that a frame is lost, in thousandths. The fields `duplicate`, `reorder` and `delay` have the
    /// same unit.
    pub drop: u64,
    pub duplicate: u64,
    pub reorder: u64,
    pub delay: u64,
    /// Maximum additional latency of a delayed or reordered frame.
    pub delay_ms: u64,
}

impl Default for Noise {
    fn default() -> Self {
        Self {
            distance_ms: 0,
            latency_ms: 1,
            drop: 0,
            duplicate: 0,
            reorder: 0,
            delay: 0,
            delay_ms: 0,
        }
    }
}

/// Which disturbances the protocol tolerates for a frame: loss, repetition, and being overtaken by a later frame.
#[derive(Clone, Copy)]
struct ToleratedNoise {
    loss: bool,
    repetition: bool,
    overtaking: bool,
}

fn tolerated_noise(body: &Body) -> ToleratedNoise {
    let all = |yes| ToleratedNoise {
        loss: yes,
        repetition: yes,
        overtaking: yes,
    };
    match body {
        Body::Request(request) => match request.kind() {
            RpcKind::Heartbeat
            | RpcKind::Vote
            | RpcKind::PreVote
            | RpcKind::Probe
            | RpcKind::Join
            | RpcKind::ReadIndex
            | RpcKind::Hello
            | RpcKind::History => all(true),
            // Appends must arrive in order. Otherwise, the Raft engine would believe that entries are lost.
            RpcKind::Append => ToleratedNoise {
                loss: true,
                repetition: true,
                overtaking: false,
            },
            // Each part of a snapshot continues the previous part, so the parts must not be repeated or reordered.
            RpcKind::Snapshot | RpcKind::Transfer => ToleratedNoise {
                loss: true,
                repetition: false,
                overtaking: false,
            },
            // Forwarded records must stay in order and are never resent. So the network must not lose, repeat or
            // reorder these frames.
            RpcKind::Forward => all(false),
        },
        // Answers can be repeated or reordered, because each contains its request's id.
        //
        // They can also be lost, except for answers to forwarded records. Refusals must not be lost either, because any
        // refusal could be such an answer.
        Body::Response(response) => ToleratedNoise {
            loss: !matches!(response.kind(), Some(RpcKind::Forward) | None),
            repetition: true,
            overtaking: true,
        },
    }
}

impl Network {
    /// Sends a frame through `pipe`. The network randomly delays, repeats, reorders or loses the frame.
    pub(super) fn send_with_noise(&self, pipe: &Pipe, frame: Bytes) {
        let world = &self.0.world;
        let names = (&self.0.names[pipe.from], &self.0.names[pipe.to]);
        let decoded = match Frame::decode(frame.clone()) {
            Ok(decoded) => decoded,
            Err(error) => {
                return world.fail(format!(
                    "{} sent a frame that cannot be decoded: {error}",
                    names.0
                ));
            }
        };
        self.observe_frame(pipe.from, &decoded);
        let noise = self.0.state.lock().noise;
        let stands = tolerated_noise(&decoded.body);
        let dice = &self.0.dice;
        let mut fate = "";
        let mut after = self.latency();
        if let Some(busy) = self.transmit(pipe.to, frame.len() as u64) {
            after = after.max(pipe.time_to_drain()) + busy;
        }
        let mut keeps_order = true;
        if dice.permille(noise.drop) {
            if stands.loss {
                world.count(Count::FrameDropped);
                say!(world, names.0, "→ {} {} LOST", names.1, describe_frame(&decoded));
                return;
            }
            if dice.permille(200) {
                world.count(Count::ConnectionReset);
                say!(
                    world,
                    names.0,
                    "→ {} {} LOST, connection broken",
                    names.1,
                    describe_frame(&decoded)
                );
                return self.reset(pipe.connection);
            }
        }
        if dice.permille(noise.delay) {
            world.count(Count::FrameDelayed);
            after += Duration::from_millis(dice.between(1, noise.delay_ms + 2));
            fate = " delayed";
        }
        if stands.overtaking && dice.permille(noise.reorder) {
            world.count(Count::FrameReordered);
            after += Duration::from_millis(dice.between(1, noise.delay_ms + 2));
            keeps_order = false;
            fate = " reordered";
        }
        if stands.repetition && dice.permille(noise.duplicate) {
            world.count(Count::FrameDuplicated);
            fate = " twice";
            pipe.put(frame.clone(), after, keeps_order);
            pipe.put_again(
                frame,
                after + Duration::from_millis(dice.between(0, noise.delay_ms + 2)),
            );
        } else {
            pipe.put(frame, after, keeps_order);
        }
        say!(world, names.0, "→ {} {}{fate}", names.1, describe_frame(&decoded));
    }
}

/// Returns a short description of a frame for the trace.
fn describe_frame(frame: &Frame) -> impl std::fmt::Display + '_ {
    struct FrameSummary<'a>(&'a Frame);
    impl std::fmt::Display for FrameSummary<'_> {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            let id = self.0.header.rpc_id & 0xffff;
            match &self.0.body {
                Body::Request(request) => super::tap::fmt_request(f, request)?,
                Body::Response(response) => super::tap::fmt_response(f, response)?,
            }
            write!(f, " #{id:04x} L{}", self.0.header.lamport)
        }
    }
    FrameSummary(frame)
}
