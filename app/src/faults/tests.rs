use wiber_api::fixture::{live_node, with_members};
use wiber_protocol::status::{
    Fault,
    FaultKind::{self, Cut, Delay, Disk, Freeze},
    Role,
};

use super::{
    forecast, lede,
    model::{Model, PublishForecast},
    scenarios, sides,
};

/// Returns an intact cluster that n1 leads.
fn cluster(size: usize) -> Model {
    let nodes: Vec<_> = (1..=size).map(|number| format!("n{number}")).collect();
    let role = |id: &str| if id == "n1" { Role::Leader } else { Role::Follower };
    let mut views: Vec<_> = nodes.iter().map(|id| live_node(id, role(id), 1)).collect();
    with_members(
        &mut views,
        &nodes.iter().map(String::as_str).collect::<Vec<_>>(),
        size,
    );
    Model {
        allowing: nodes,
        heartbeat_ms: 100,
        ..Model::from_nodes(&views)
    }
}

fn link_fault(kind: FaultKind, from: &str, to: &str, amount: i32) -> Fault {
    Fault::new(kind, from, Some(to), amount)
}

#[test]
fn the_forecast_depends_on_what_is_broken_already() {
    let (intact, broken) = (cluster(3), cluster(3).with_fault(&link_fault(Cut, "n1", "n3", 1)));
    for (fault, if_intact, if_broken) in [
        (
            link_fault(Cut, "n1", "n2", 1),
            "through n1 and n3",
            "n2 and n3 can elect a leader in about",
        ),
        (
            link_fault(Cut, "n2", "n1", 1),
            "through n1 and n3",
            "after some seconds",
        ),
        (link_fault(Delay, "n2", "n1", 50), "as it is", "at least 50"),
        (link_fault(Delay, "n2", "n1", 100), "as it is", "time out"),
        (Fault::new(Disk, "n2", None, 120), "as it is", "at least 120"),
        (
            Fault::new(Freeze, "n2", None, 1),
            "through n1 and n3",
            "No node reaches a majority",
        ),
    ] {
        for (model, expected) in [(&intact, if_intact), (&broken, if_broken)] {
            let said = forecast::describe_fault_effect(model, &fault);
            assert!(said.contains(expected), "{fault:?}: {said}");
        }
    }
}

#[test]
fn scenarios_do_what_their_titles_say_at_every_size() {
    for size in 1..=7 {
        for offer in scenarios::built_in(&cluster(size)) {
            assert!(offer.scenario.faults.iter().all(|fault| fault.check().is_ok()));
            let model = Model {
                faults: offer.scenario.faults,
                ..cluster(size)
            };
            let outlook = model.publish_forecast();
            let is_true = match offer.scenario.title.as_str() {
                _ if size < 3 => offer.scenario.watch == Some(forecast::describe_publish_effect(&model)),
                "Freeze the leader" | "Cut off the leader" => {
                    matches!(outlook, PublishForecast::Election { .. })
                }
                "Too many slow disks" | "A distant leader" => {
                    matches!(outlook, PublishForecast::Continues { added_ms: 50.., .. })
                }
                "A bad line" => outlook == PublishForecast::Unstable,
                "Too many frozen nodes" => outlook == PublishForecast::Stops,
                _ => matches!(outlook, PublishForecast::Continues { added_ms: 0, .. }),
            };
            assert!(is_true, "{} with {size} nodes: {outlook:?}", offer.scenario.title);
        }
    }
}

#[test]
fn the_list_of_things_to_try_has_every_built_in_scenario() {
    let offers = scenarios::built_in(&cluster(3));
    let titles: Vec<_> = offers.iter().map(|offer| offer.scenario.title.as_str()).collect();
    assert_eq!(
        titles,
        scenarios::BUILT_IN_SCENARIOS
            .each_ref()
            .map(|listed| listed.title)
    );
}

#[test]
fn every_partition_is_offered_once_and_replaces_the_one_before() {
    for size in 1..=7 {
        let mut model = cluster(size);
        let all = sides::smaller_sides(&model.nodes);
        assert_eq!(all.len(), (1 << (size - 1)) - 1);
        for side in &all {
            model = sides::model_after_cut(&model, side);
            assert_eq!(model.faults.len(), 2 * side.len() * (size - side.len()));
            let listed = lede::descriptions(&model.with_fault(&Fault::new(Disk, "n1", None, 100)));
            assert!(
                listed.len() == 2 && listed[0].starts_with("A partition"),
                "{listed:?}"
            );
            assert_eq!(
                all.iter().filter(|side| sides::is_cut_off(&model, side)).count(),
                1
            );
        }
        assert_eq!(sides::model_after_cut(&model, &[]).faults, []);
    }
}
