//! Rules by which custom resources of Kubernetes reach the mesh, get a status, and are admitted.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test that cannot be set up must fail")]

mod admission;
mod mirror;
mod status;
mod world;
