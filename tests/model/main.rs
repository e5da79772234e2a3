//! Tests of the whole configuration model: every field has an effect or causes a warning, and the proxy loads
//! what is accepted.
//!
//! `examples/` has objects with every field. They are applied on top of those in `world.yaml`.

#![expect(
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test that cannot be set up must fail"
)]

mod crds;
mod effect;
mod example;
mod generated;
mod page;
mod served;
