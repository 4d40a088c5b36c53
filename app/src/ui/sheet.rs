//! A table whose cells are markup. A cell is not redrawn while its content is unchanged, so it keeps the focus.

use leptos::{ev::MouseEvent, prelude::*, web_sys::Element};
use wiber_api::bidi::isolate_bidi;

use crate::{
    markup::{Markup, markup, markup_signal},
    reactive::{each_name, memo},
    ui::parts::{NONE, link_rel, paragraph, text_if},
};

/// A unique key, and the cells.
pub(crate) type Row = (String, Vec<Markup>);

/// The class and the title of each column.
pub(crate) type Columns = &'static [(&'static str, &'static str)];

/// Wraps user text in `<bdi>`, so that right-to-left characters cannot reorder the surrounding text.
pub(crate) fn bdi(text: &str) -> Markup {
    markup!("<bdi>{}</bdi>", isolate_bidi(text))
}

pub(crate) fn anchor(href: &str, text: &str) -> Markup {
    markup!(r#"<a href="{href}" rel="{}">{}</a>"#, link_rel(href).unwrap_or_default(), bdi(text); href)
}

/// Renders a button with the text `verb`. Pressing it calls the table's `act` callback with `verb`. Screen readers
/// announce it as "`verb` `object`".
pub(crate) fn action(verb: &str, object: &str) -> Markup {
    markup!(r#"<button type="button" class="word needs-wasm" data-act="{verb}" aria-label="{verb} {object}">{verb}</button> "#; verb, object)
}

/// Renders the table, or the text `nothing` if there are no rows. When the user presses an [`action`] button, `act` is
/// called with the button's verb and the key of its row.
pub(crate) fn sheet(
    columns: Columns,
    rows: Memo<Vec<Row>>,
    nothing: Memo<String>,
    act: Option<Callback<(String, String)>>,
) -> AnyView {
    let keys: Memo<Vec<String>> = memo(move || rows.read().iter().map(|row| row.0.clone()).collect());
    let body = each_name(keys, move |key| {
        let key = StoredValue::new(key);
        let cells = columns.iter().enumerate().map(|(at, &(class, title))| {
            let content = memo(move || {
                let key = key.read_value();
                rows.read()
                    .iter()
                    .find(|row| row.0 == *key)
                    .map_or_default(|row| row.1[at].clone())
            });
            view! { <td class=class data-label=title data-none=move || content.read().as_str() == NONE inner_html=markup_signal(move || content.get())></td> }
        });
        let clicked = move |event: MouseEvent| {
            // Ignore the second click of a double click, because another row may be under the pointer by then.
            if let Some((act, verb)) = act.zip(event_target::<Element>(&event).get_attribute("data-act"))
                && event.detail() < 2
            {
                act.run((verb, key.get_value()));
            }
        };
        view! { <tr on:click=clicked>{cells.collect_view()}</tr> }.into_any()
    });
    let titles = columns
        .iter()
        .map(|&(class, title)| view! { <th class=class>{title}</th> })
        .collect_view();
    view! {
        <div class="set sheet">
            <table hidden=move || keys.read().is_empty()><thead><tr>{titles}</tr></thead><tbody>{body}</tbody></table>
            {paragraph("no-rows", memo(move || text_if(keys.read().is_empty(), nothing.get())))}
        </div>
    }.into_any()
}

/// A line of fields and buttons.
pub(crate) fn form(label: &'static str, parts: Vec<AnyView>, submit: Box<dyn Fn()>) -> AnyView {
    let submitted = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        submit();
    };
    view! { <form class="sheet-form needs-wasm" aria-label=label on:submit=submitted>{parts}<button class="btn">{label}</button></form> }.into_any()
}
