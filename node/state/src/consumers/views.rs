//! What a consumer tells its node and the listings. Nothing here decides anything.

mod jobs;
mod lanes;
mod letters;
mod life;
mod report;
pub(super) mod signs;
