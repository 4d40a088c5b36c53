//! The pages that list topics and delete a topic. They are plain HTML forms, and add nothing to the dashboard's wasm.

mod delete;
mod layout;
mod list;

use crate::{
    openapi::{Route, Routes, Section},
    request::GatewayState,
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new()
        .add(
            list::show,
            Route::get("/topics", "page_topics").summary(Section::Dashboard, "Show the topics"),
        )
        .add(
            delete::ask,
            Route::get("/topics/delete", "page_delete_topic")
                .summary(Section::Dashboard, "Ask before deleting a topic"),
        )
        .add(
            delete::submit,
            Route::post("/topics/delete", "form_delete_topic")
                .summary(Section::Dashboard, "Delete a topic")
                .with(|operation| operation.status(303, "The topic is deleted.")),
        )
}
