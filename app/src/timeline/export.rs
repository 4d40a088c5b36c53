//! Exports the diagram as a standalone SVG image, or as a log for the visualiser `ShiViz`. Does no I/O.

use std::fmt::Write as _;

use super::{
    figure::Figure,
    scale::Axis,
    scene::{AXIS_PX, NUMBER_CLASS, path, scene, text},
    svg::elements,
    tell::{sentence, with_node_names},
    trace::Trace,
};

/// The width of the image's column of row labels, in pixels.
const LANE_NAMES_WIDTH_PX: i64 = 104;
/// The header of a `ShiViz` log. The first line is the regular expression that parses an event. The second line is the
/// separator between executions, and is empty.
const SHIVIZ_HEAD: &str = "(?<host>\\S*) (?<clock>{.*})\\n(?<event>.*)\n\n";

/// The file formats of the export.
#[derive(Clone, Copy, Debug)]
pub enum Format {
    Json,
    Svg,
    ShiViz,
}

/// Returns a self-contained SVG image. `style_of` returns the CSS declarations for a `class` attribute.
pub fn svg(figure: &Figure, axis: Axis, style_of: &dyn Fn(&str) -> String) -> String {
    let (width, height, x) = (
        figure.width + LANE_NAMES_WIDTH_PX,
        figure.height,
        12 - LANE_NAMES_WIDTH_PX,
    );
    let mut items = vec![
        path(
            "paper",
            format!("M-{LANE_NAMES_WIDTH_PX} 0h{width}v{height}h-{width}z"),
        ),
        text("lane-name", x, figure.clients_y + 4, "clients"),
        text("label", x, height - AXIS_PX + 4, axis.name()),
    ];
    for lane in &figure.lanes {
        items.push(text("lane-name", x, lane.y, &lane.name));
        items.push(text("label", x, lane.y + 16, lane.state.word()));
    }
    items.extend(scene(figure));
    let mut body = elements(&items).as_str().to_owned();
    // Write each class's styles into `style` attributes, because image editors support those more reliably than
    // stylesheets.
    for class in items.iter().map(|item| item.class.as_str()).chain([NUMBER_CLASS]) {
        let attribute = format!(r#"class="{class}""#);
        if body.contains(&attribute) {
            body = body.replace(
                &attribute,
                &format!(r#"style="{}""#, style_of(class).replace('"', "'")),
            );
        }
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
         viewBox=\"-{LANE_NAMES_WIDTH_PX} 0 {width} {height}\"><title>Wiber timeline</title>{body}</svg>\n"
    )
}

/// Returns the events as a `ShiViz` log with vector clocks (Fidge 1988, Mattern 1989). Each node counts its events from
/// 1. A receive event merges in the vector clock of the matching send.
pub fn shiviz(trace: &Trace<'_>, names: &[(String, String)]) -> String {
    let mut log = SHIVIZ_HEAD.to_owned();
    let mut hosts: Vec<&str> = Vec::new();
    for event in &trace.events {
        if !hosts.contains(&event.node.as_str()) {
            hosts.push(&event.node);
        }
    }
    let mut clocks: Vec<Vec<u64>> = Vec::new();
    for (place, event) in trace.events.iter().enumerate() {
        let previous = trace.events[..place]
            .iter()
            .rposition(|other| other.node == event.node);
        let send = trace
            .arrows
            .iter()
            .find(|arrow| arrow.receive == place)
            .map(|arrow| arrow.send);
        let count = |cause: Option<usize>, host: usize| {
            cause
                .and_then(|cause| clocks.get(cause))
                .map_or(0, |clock| clock[host])
        };
        let clock: Vec<u64> = (0..hosts.len())
            .map(|host| count(previous, host).max(count(send, host)) + u64::from(hosts[host] == event.node))
            .collect();
        let known = hosts.iter().zip(&clock).filter(|(_, count)| **count > 0);
        let entries: Vec<String> = known.map(|(host, count)| format!("\"{host}\":{count}")).collect();
        let told = with_node_names(&sentence(event), names).replace(char::is_control, " ");
        // Writing to a string cannot fail.
        let _ = writeln!(log, "{} {{{}}}\n{told}", event.node, entries.join(","));
        clocks.push(clock);
    }
    log
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::{
        super::{sample::*, trace::Relation},
        *,
    };

    proptest! {
        #[test]
        fn vector_clocks_agree_with_the_causal_cone(steps in random_events(), index in any::<prop::sample::Index>()) {
            let events = play(&steps).events();
            prop_assume!(!events.is_empty());
            let trace = Trace::from_events(&events);
            let chosen = index.index(events.len());
            let log = shiviz(&trace, &[]);
            let (_, clock) = log.lines().nth(2 + 2 * chosen).unwrap().split_once(' ').unwrap();
            let mut causes = BTreeMap::<String, u64>::new();
            for (event, relation) in trace.events.iter().zip(trace.cone(chosen)) {
                if matches!(relation, Relation::Past | Relation::Selected) {
                    *causes.entry(event.node.clone()).or_default() += 1;
                }
            }
            prop_assert_eq!(serde_json::from_str::<BTreeMap<String, u64>>(clock).unwrap(), causes);
        }
    }
}
