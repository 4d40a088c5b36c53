use super::*;

const CLUSTER_A: &str = "a n1=h1:1 n2=h2:1 n3=h3:1";
/// Another cluster, whose first node has the same address as the first node of [`CLUSTER_A`].
const CLUSTER_B: &str = "b n1=h1:1 n2=x2:1 n3=x3:1";
const SILENT: &str = "";

/// Counts the cluster ids in `answers`, as if the nodes `n1=h1:1`, `n2=h2:1`, … had given them.
fn census(answers: &[&str]) -> Census {
    let spec = |number| NodeSpec {
        id: format!("n{number}"),
        host: format!("h{number}"),
        port: 1,
    };
    let nodes: Vec<_> = (1..=answers.len()).map(spec).collect();
    let mut census = Census::new(&nodes);
    for (node, answer) in nodes.iter().zip(answers) {
        if let Some(line) = NodesLine::parse(&format!("OK nodes {answer}")) {
            census.note(node, line);
        }
    }
    census
}

#[track_caller]
fn assert_choice(answers: &[&str], expected: &str, progress: Progress) {
    let census = census(answers);
    let found = match census.choice() {
        Ok(choice) => format!("chose {}", choice.map_or_default(|choice| choice.cluster_id)),
        Err(doubt) => doubt.to_string(),
    };
    assert!(found.contains(expected), "{found}");
    assert_eq!(census.progress(), progress);
}

#[test]
fn a_majority_decides_without_the_other_answers() {
    assert_choice(&[CLUSTER_B, CLUSTER_A, CLUSTER_A], "chose a", Progress::Decided);
    assert_choice(&[SILENT, CLUSTER_A, CLUSTER_A], "chose a", Progress::Decided);
    assert_choice(&[CLUSTER_B], "chose b", Progress::Decided);
    assert!(census(&[CLUSTER_B, CLUSTER_A, CLUSTER_A]).check("b").is_err());
    assert_eq!(census(&[SILENT, SILENT]).choice(), Ok(None));
}

#[test]
fn silent_addresses_count_for_the_cluster_that_lists_them() {
    assert_choice(&[CLUSTER_A, SILENT, SILENT], "chose a", Progress::Likely);
    assert_choice(&[CLUSTER_B, CLUSTER_A, SILENT], "chose a", Progress::Likely);
    assert_choice(&[CLUSTER_B, CLUSTER_A], "two clusters", Progress::Open);
    assert_choice(&[CLUSTER_B, SILENT, SILENT], "has n2 at x2:1", Progress::Open);
}

#[test]
fn a_single_answer_is_enough_if_nothing_speaks_against_it() {
    let (shrunk, forwarded, replaced) = ("a n1=h1:1", "a n1=x1:1 n2=x2:1", "a n1=h1:1 n4=x4:1 n5=x5:1");
    for answer in [shrunk, forwarded, replaced] {
        assert_choice(&[answer, SILENT, SILENT], "chose a", Progress::Open);
    }
}
