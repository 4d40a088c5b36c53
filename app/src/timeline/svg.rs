//! Writes a scene as SVG: for the server's rendering, for a paused timeline and for the export. Pure.

use leptos::prelude::*;

use super::{
    figure::Figure,
    marks::Mark,
    scene::{Item, NUMBER_CLASS, NUMBER_GAP_PX, Shape, scene},
};
use crate::markup::{Markup, markup};

/// Returns the diagram as inline SVG without styles. The page's stylesheet provides them.
pub fn inline(figure: &Figure) -> Markup {
    markup!(
        r#"<svg class="st" width="{}" height="{}" aria-hidden="true">{}</svg>"#,
        figure.width,
        figure.height,
        elements(&scene(figure))
    )
}

/// Returns one SVG element for each item.
pub fn elements(items: &[Item<'_>]) -> Markup {
    let mut svg = Markup::default();
    for Item { class, shape } in items {
        match shape {
            Shape::Path(path) => svg.push(&markup!(r#"<path class="{class}" d="{path}"/>"#; class, path)),
            Shape::Arrow(arrow) => svg.push(&markup!("<path class=\"{class}\" d=\"{}\" data-rpc-id=\"{}\" data-kind=\"{}\" data-leg=\"{}\" \
                 data-from=\"{}\" data-to=\"{}\" data-send-lamport=\"{}\" data-receive-lamport=\"{}\"/>",
                arrow.path,
                printable(&arrow.rpc_id),
                arrow.kind,
                arrow.leg,
                printable(&arrow.from),
                printable(&arrow.to),
                arrow.send_lamport,
                arrow.receive_lamport; class)),
            Shape::Text { x, y, word, number } => {
                let number = if number.is_empty() {
                    Markup::default() } else {
                    markup!(r#"<tspan class="{NUMBER_CLASS}" dx="{NUMBER_GAP_PX}">{}</tspan>"#, printable(number); NUMBER_CLASS, NUMBER_GAP_PX)
                };
                svg.push(&markup!(r#"<text class="{class}" x="{x}" y="{y}">{}{number}</text>"#, printable(word); class, x, y, number));
            }
}
    }
    svg
}

/// Replaces control characters by spaces, because XML does not allow them.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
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
        assert!(
            super::inline(&draw_figure(&sample.events(), &Address::default()))
                .as_str()
                .contains(">&lt;b&gt;&amp;<")
        );
    }
}
