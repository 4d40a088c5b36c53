//! Writes a scene as SVG: for the server's rendering, for a paused timeline and for the export. Pure.

use std::fmt::Write as _;

use leptos::prelude::*;

use super::{
    figure::Figure,
    marks::Mark,
    scene::{Item, NUMBER_CLASS, NUMBER_GAP_PX, Shape, scene},
};

/// Returns the diagram for the page, whose stylesheet gives it its look.
pub fn inline(figure: &Figure) -> String {
    format!(
        r#"<svg class="st" width="{}" height="{}" aria-hidden="true">{}</svg>"#,
        figure.width,
        figure.height,
        elements(&scene(figure))
    )
}

/// Returns one SVG element for each item.
pub fn elements(items: &[Item<'_>]) -> String {
    let mut svg = String::new();
    for Item { class, shape } in items {
        // Writing to a string cannot fail.
        let _ = match shape {
            Shape::Path(path) => write!(svg, r#"<path class="{class}" d="{path}"/>"#),
            Shape::Arrow(arrow) => write!(
                svg,
                "<path class=\"{class}\" d=\"{}\" data-rpc-id=\"{}\" data-kind=\"{}\" data-leg=\"{}\" \
                 data-from=\"{}\" data-to=\"{}\" data-send-lamport=\"{}\" data-receive-lamport=\"{}\"/>",
                arrow.path,
                escaped(&arrow.rpc_id),
                arrow.kind,
                arrow.leg,
                escaped(&arrow.from),
                escaped(&arrow.to),
                arrow.send_lamport,
                arrow.receive_lamport
            ),
            Shape::Text { x, y, word, number } => {
                let number = if number.is_empty() {
                    String::new()
                } else {
                    format!(
                        r#"<tspan class="{NUMBER_CLASS}" dx="{NUMBER_GAP_PX}">{}</tspan>"#,
                        escaped(number)
                    )
                };
                write!(
                    svg,
                    r#"<text class="{class}" x="{x}" y="{y}">{}{number}</text>"#,
                    escaped(word)
                )
            }
        };
    }
    svg
}

/// Escapes a text or an attribute value. XML allows no control characters.
fn escaped(text: &str) -> String {
    crate::ui::escaped(text).replace(char::is_control, " ")
}

/// Renders the mark as a small image inside a line of text.
pub fn inline_mark(mark: Mark) -> AnyView {
    view! {
        <svg class="inline-mark" width="12" height="12" viewBox="-6 -6 12 12" aria-hidden="true">
            <path class=format!("mark {}", mark.class()) d=mark.path(0.0, 0.0) />
        </svg>
    }
    .into_any()
}

#[cfg(test)]
mod tests {
    use super::super::{address::Address, sample::*};

    #[test]
    fn the_text_of_an_event_stays_text() {
        let mut sample = Sample::default();
        sample.role("n1", "<b>&");
        assert!(super::inline(&drawn(&sample.events(), &Address::default())).contains(">&lt;b&gt;&amp;<"));
    }
}
