//! The one figure of the cluster: the nodes on a ring with their links, and beside each node its role and its log. It
//! draws a [`Picture`], whether that is live, recorded or a step of a replay.

mod cells;
mod ring;

use leptos::prelude::*;
use wiber_api::stage::{Picture, PictureRow, SUSPICION_THRESHOLD, Suspicion};

pub(super) use self::ring::arrivals;
use super::icons::state_icon;
use crate::{
    markup::{Markup, markup, markup_signal},
    reactive::{derived, each_name, memo},
    ui::parts::{drawing, text_if},
};

/// With more nodes than this, the rows are tighter and the links have no labels.
const FEW_NODES: usize = 3;

/// What a row has besides its picture, if the node's reports are at hand.
#[derive(Default)]
pub struct RowParts {
    pub href: Option<String>,
    /// The log's positions in words.
    pub description: Option<Memo<String>>,
    pub controls: Option<AnyView>,
    pub troubles: Option<AnyView>,
}

/// The selected link, from the first node to the second. If both are the same, that node is selected.
pub type Picked = Memo<[String; 2]>;

/// Renders the figure. `overlay` lies on the ring. With `picked`, each node and link has a `data-link` to click on.
pub fn stage(
    picture: Memo<Picture>,
    picked: Option<Picked>,
    overlay: Option<AnyView>,
    parts: impl Fn(String) -> RowParts + Send + Sync + 'static,
) -> AnyView {
    let parts: Box<dyn Fn(String) -> RowParts + Send + Sync> = Box::new(parts);
    let ids = memo(move || {
        picture
            .read()
            .rows
            .iter()
            .map(|row| row.node.clone())
            .collect::<Vec<_>>()
    });
    let ring = memo(move || ring::draw(&picture.read(), picked.map(|picked| picked.get()).as_ref()));
    let class = derived(move || "stage set".to_owned() + &text_if(ids.read().len() > FEW_NODES, " crowded"));
    view! {
        <div class=class>
            <div class="ring">{drawing("", ring)}{overlay}</div>
            <div class="stage-rows">{each_name(ids, move |id| row(picture, parts(id.clone()), id))}</div>
        </div>
    }
    .into_any()
}

fn row(picture: Memo<Picture>, parts: RowParts, id: String) -> AnyView {
    let name = StoredValue::new(id);
    let own = memo(move || {
        let picture = picture.read();
        let own = picture.rows.iter().find(|row| row.node == *name.read_value());
        own.cloned().unwrap_or_default()
    });
    let state = memo(move || own.read().state);
    let text = move |of: fn(&PictureRow) -> String| memo(move || own.with(of));
    let log = memo(move || cells::draw(&picture.read(), &own.read()));
    let label =
        (parts.description).unwrap_or_else(|| memo(move || format!("The log of {}", name.get_value())));
    // The keyboard selects a node by focusing its name.
    let name_view = match parts.href {
        Some(href) => view! { <a class="name" href=href>{name.get_value()}</a> }.into_any(),
        None => view! { <span class="name" tabindex="-1">{name.get_value()}</span> }.into_any(),
    };
    let remark = memo(move || own.with(remark));
    view! {
        <article
            class=text(|row| "node".to_owned() + &text_if(row.is_outdated, " ghost"))
            data-node=name.get_value()
            data-role=text(|row| row.state.label().to_owned())
            aria-label=text(|row| format!("{}, {}", row.node, row.state.label()))
        >
            <div class="who">
                <h3 class=text(|row| row.state.colour().class().to_owned())>
                    {name_view}
                    " "
                    <span class="role">{move || state_icon(state.get())}{text(|row| row.state.label().to_owned())}</span>
                </h3>
                <p class="small q">{text(|row| row.note.clone())}</p>
                {parts.controls}
            </div>
            <div class="log" role="group" aria-label=label inner_html=markup_signal(move || log.get())></div>
            <p class="row-notes small"><span inner_html=markup_signal(move || remark.get())></span>{parts.troubles}</p>
        </article>
    }
    .into_any()
}

fn remark(row: &PictureRow) -> Markup {
    let gauge = row.suspicion.as_ref().map(|Suspicion { peer, phi }| {
        let (class, verb) = if *phi < SUSPICION_THRESHOLD { ("candidate", "watches") } else { ("alarm", "suspects") };
        let share = (100.0 * phi / SUSPICION_THRESHOLD).min(100.0);
        markup!(
            r#"<b class="{class}">{verb} {peer}<i class="gauge" title="full at the threshold, φ 8" style="--x:{share:.0}%"></i>φ {phi:.1}</b>"#;
            class, verb, peer, share, phi
        )
    });
    let class = text_if(row.has_doomed, "alarm");
    let remark = (!row.remark.is_empty()).then(|| markup!(r#"<i class="{class}">{}</i>"#, row.remark; class));
    gauge.into_iter().chain(remark).collect()
}
