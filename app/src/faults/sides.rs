//! Lists the possible partitions of a cluster into two sides, and the link cuts that create each partition. Pure
//! functions.

use wiber_protocol::status::{Fault, FaultKind};

use super::model::Model;

/// Maximum number of partitions that the page offers. That covers all partitions of nine nodes. For a larger cluster,
/// the page omits the most even splits.
const MAX_PARTITIONS: usize = 255;

/// Returns the smaller side of each partition of `nodes`, the smallest first.
pub(super) fn smaller_sides(nodes: &[String]) -> Vec<Vec<String>> {
    let mut sides: Vec<Vec<usize>> = vec![Vec::new()];
    let mut next = 0;
    while let Some(side) = sides
        .get(next)
        .filter(|side| side.len() < nodes.len() / 2 && sides.len() <= MAX_PARTITIONS)
        .cloned()
    {
        let later = side.last().map_or(0, |last| last + 1)..nodes.len();
        sides.extend(later.map(|place| [&side[..], &[place]].concat()));
        next += 1;
    }
    // A partition into two equal halves would be listed twice. Keep only the half that contains the first node.
    let distinct = sides[1..]
        .iter()
        .filter(|side| side.len() * 2 < nodes.len() || side[0] == 0);
    let names = |side: &Vec<usize>| side.iter().map(|place| nodes[*place].clone()).collect();
    distinct.take(MAX_PARTITIONS).map(names).collect()
}

/// Returns the changes that cut every link between `side` and the other nodes, and heal all other cuts. An empty side
/// heals all cuts. Nodes that are down or frozen are skipped, because they accept no changes.
pub(super) fn partition_faults(model: &Model, side: &[String]) -> Vec<Fault> {
    let mut changes = Vec::new();
    for from in model.nodes.iter().filter(|node| model.is_up(node)) {
        for to in model.members() {
            let amount = i32::from(side.contains(from) != side.contains(to));
            if amount != model.fault_amount(FaultKind::Cut, from, Some(to)) {
                changes.push(Fault::new(FaultKind::Cut, from, Some(to), amount));
            }
        }
    }
    changes
}

/// Returns whether `side` is cut off from the other nodes, and no other link is cut.
pub(super) fn is_cut_off(model: &Model, side: &[String]) -> bool {
    partition_faults(model, side).is_empty() && !partition_faults(model, &[]).is_empty()
}

/// Returns the model after `side` is cut off.
pub(super) fn model_after_cut(model: &Model, side: &[String]) -> Model {
    partition_faults(model, side)
        .iter()
        .fold(model.clone(), |model, fault| model.with_fault(fault))
}
