//! Plays the scenes on real nodes. Each replay must tell what its scene is about, and causes before their effects.

use serde_json::json;
use wiber_api::{
    goals::SceneRuns,
    stage::{Replay, ReplayStep},
    view::ClusterView,
};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::home::TestGateway;

#[derive(Clone, Copy)]
enum Target {
    Default,
    Leader,
}

/// Plays `scene`, and returns its replay, which must end with the scene's result.
fn play(home: &TestGateway, scene: &str, target: Target) -> Vec<ReplayStep> {
    wait_for("the scene begins", TIMEOUT, || {
        let view: ClusterView = serde_json::from_value(home.get("/api/cluster").json()).unwrap();
        let request = match target {
            Target::Default => json!({ "scene": scene }),
            Target::Leader => json!({ "scene": scene, "node": view.leader()?.id }),
        };
        (home.post("/api/goals", &request.to_string()).status == 200).then_some(())
    });
    let run = wait_for("the scene ends", TIMEOUT, || {
        let runs: SceneRuns = serde_json::from_value(home.get("/api/goals").json()).unwrap();
        runs.runs
            .into_iter()
            .find(|run| run.scene.name() == scene && run.is_over)
    });
    assert_eq!(run.problems, [""; 0]);
    let replay = home.get(&format!("/api/trace/replay?scene={scene}")).json();
    let steps = serde_json::from_value::<Replay>(replay).unwrap().steps;
    assert_eq!(steps.last().unwrap().sentence, run.findings.unwrap().summary);
    assert!(steps.iter().all(|step| !step.explanation.is_empty()));
    steps
}

/// Checks that the replay begins with the first of `parts`, and has the others in this order.
#[track_caller]
fn check(steps: &[ReplayStep], parts: &[&str]) {
    let told: Vec<_> = steps.iter().map(|step| &step.sentence).collect();
    assert!(told[0].contains(parts[0]), "{told:#?}");
    let mut rest = told.iter();
    for part in parts {
        assert!(
            rest.any(|sentence| sentence.contains(part)),
            "“{part}” is missing or early: {told:#?}"
        );
    }
    // These are the words for the faults and processes that frames show. They would repeat an act.
    for repeat in ["→", " ends."] {
        assert!(
            !told.iter().any(|sentence| sentence.contains(repeat)),
            "{told:#?}"
        );
    }
}

#[test]
fn the_replay_of_fast_reads_shows_the_cut_before_the_message_that_the_node_misses() {
    let mut home = TestGateway::without_gateway(3);
    home.start_real_nodes(&["--allow-faults"]);
    for (target, election) in [
        (Target::Default, &[][..]),
        (Target::Leader, &["asks for votes", "leads term"]),
    ] {
        let steps = play(&home, "reads", target);
        let before = [
            "has the first message",
            "gets 1 of 1",
            "gets 1 of 1",
            "is cut off",
        ];
        let after = [
            "sends a second message",
            "commits entr",
            "gets 1 of 2",
            "is refused",
            "are healed",
            "has caught up",
            "gets 2 of 2",
            "gets 2 of 2",
        ];
        check(&steps, &[&before[..], election, &after].concat());
        let mut cuts = 0;
        for step in &steps {
            if step.sentence.contains("is cut off") {
                cuts = 2;
            } else if step.sentence.contains("are healed") {
                cuts = 0;
            }
            let drawn = step.picture.links.iter().filter(|link| link.label == "cut");
            assert_eq!(drawn.count(), cuts, "{step:?}");
        }
    }
}

#[test]
fn the_replays_of_the_other_scenes_show_their_point_after_its_causes() {
    let mut home = TestGateway::without_gateway(3);
    home.start_real_nodes(&["--allow-faults"]);
    check(
        &play(&home, "detection", Target::Default),
        &["trust it", "is frozen", "leads term", "runs again"],
    );
    check(
        &play(&home, "dedup", Target::Default),
        &[
            "with the id payment-1",
            "commits entr",
            "answers “published”",
            "is killed",
            "asks for votes",
            "leads term",
            "sends payment-1 again",
            "answers “duplicate”",
            "starts again",
            "is stored once",
        ],
    );
    check(
        &play(&home, "recovery", Target::Leader),
        &[
            "has 3 messages",
            "is killed",
            "asks for votes",
            "stores 5 more messages",
            "starts again",
            "finds its log on its disk",
            "sends entr",
            "gets 8 of 8",
        ],
    );
    check(
        &play(&home, "reordering", Target::Default),
        &[
            "readers subscribe",
            "is delayed by 800",
            "D is published",
            "overtakes D",
            "D has reached",
            "are healed",
            "without a window got",
        ],
    );
}
