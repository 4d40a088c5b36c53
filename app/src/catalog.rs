//! The goals of the README, and where each one can be seen.

use wiber_api::goals::Scene;

use crate::prefix::prefixed;

pub(crate) struct Goal {
    pub name: &'static str,
    pub place: GoalLocation,
    /// Instructions for the user: what to do at `place`, and what to watch for.
    pub how: &'static str,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum GoalLocation {
    Scene(Scene),
    /// The Cluster page, with the hint of this number.
    Hint(u8),
    /// The path of another page.
    Page(&'static str),
}

pub(crate) static GOALS: [Goal; 10] = [
    Goal {
        name: "Failure detection",
        place: GoalLocation::Scene(Scene::Detection),
        how: "Freeze the leader, and see the others suspect it.",
    },
    Goal {
        name: "Election",
        place: GoalLocation::Page("/timeline/election"),
        how: "Replay the newest election, vote by vote. Kill the leader to get another.",
    },
    Goal {
        name: "Replication",
        place: GoalLocation::Hint(2),
        how: "Send a message, and see it enter every log.",
    },
    Goal {
        name: "Failover",
        place: GoalLocation::Hint(3),
        how: "Kill the leader, and see another node take over.",
    },
    Goal {
        name: "Recovery",
        place: GoalLocation::Scene(Scene::Recovery),
        how: "Restart a node, and see what it finds on its disk and what it fetches.",
    },
    Goal {
        name: "Dedup",
        place: GoalLocation::Scene(Scene::Dedup),
        how: "Send a message again through a failover, and count its copies.",
    },
    Goal {
        name: "Fast reads",
        place: GoalLocation::Scene(Scene::Reads),
        how: "Time a local and a strong read, also on a node that is cut off.",
    },
    Goal {
        name: "Clock sync",
        place: GoalLocation::Page("/time"),
        how: "See each clock’s offset. With faults on, set one wrong and see it outvoted.",
    },
    Goal {
        name: "Lamport times",
        place: GoalLocation::Page("/timeline"),
        how: "Follow any arrow: it arrives at a higher time than it left.",
    },
    Goal {
        name: "Bounded reordering",
        place: GoalLocation::Scene(Scene::Reordering),
        how: "Let messages overtake each other, and move the window that sorts them.",
    },
];

/// Not a goal of the README, but the limit of all of them.
pub(crate) static NO_MAJORITY: Goal = Goal {
    name: "No majority",
    place: GoalLocation::Hint(4),
    how: "Kill most nodes, send a message, and bring the nodes back.",
};

impl Goal {
    pub(crate) fn href(&self) -> String {
        match self.place {
            GoalLocation::Scene(scene) => scene_href(scene),
            GoalLocation::Hint(number) => prefixed(&format!("/?tour={number}")),
            GoalLocation::Page(path) => prefixed(path),
        }
    }
}

pub(crate) fn scene_href(scene: Scene) -> String {
    prefixed(&format!("/goals?scene={}", scene.name()))
}

pub(crate) fn goal_of(scene: Scene) -> &'static Goal {
    GOALS
        .iter()
        .find(|goal| goal.place == GoalLocation::Scene(scene))
        .expect("every scene shows a goal")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_goals_are_those_of_the_readme() {
        let lines = include_str!("../../README.md").lines();
        let rows = lines.skip_while(|line| !line.starts_with("| goal |")).skip(2);
        let names: Vec<_> = rows
            .map_while(|row| Some(row.split('|').nth(1)?.trim().to_lowercase()))
            .collect();
        assert_eq!(names, GOALS.each_ref().map(|goal| goal.name.to_lowercase()));
    }
}
