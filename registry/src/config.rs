//! Parses Istio's configuration into objects of the model and validates it.
//!
//! - [`yaml`] parses a text into trees of [`node`]s that know their location.
//! - [`decode`] turns a tree into the typed messages of [`crate::model`].
//! - [`object`] combines the specification with `kind` and `metadata`.
//! - [`validate`] contains the rules that types cannot express.
//! - [`parse()`] performs all of these steps and reports all errors of a text together.

pub mod decode;
mod hint;
mod json_info;
pub mod node;
pub mod object;
pub mod parse;
pub mod validate;
mod without_effect;
pub mod yaml;

pub use json_info::JsonInfo;
pub use node::{Location, Path};
pub use object::{Kind, Object, SOURCE_ANNOTATION, Spec, Typed, UnknownKind};
pub use parse::{ConfigError, Warning, parse, parse_in, parse_mesh, parse_value};
pub use validate::{
    NamespaceLookup, Problem, Severity, ValidationScope, is_dry_run, unknown_hosts, validate_set,
    validate_set_with,
};
