//! List of fields without effect in `docs/istio-configuration.md`, generated from the model.

use std::fmt::Write as _;
use std::path::Path;

use registry::config::Kind;
use registry::config::decode::Shape;

const BEGIN: &str = "<!-- begin: generated from registry/src/model, see tests/model/page.rs -->\n";
const END: &str = "<!-- end -->\n";

/// Collects the fields without effect below a shape by reason, in the order of their declarations.
fn collect(shape: Shape, path: &str, out: &mut Vec<(&'static str, Vec<String>)>) {
    match shape {
        Shape::List(inner) => collect(inner(), &format!("{path}[]"), out),
        Shape::Map(inner) => collect(inner(), &format!("{path}.*"), out),
        Shape::Message(_, fields) => {
            for field in fields() {
                let path =
                    if path.is_empty() { field.name.to_owned() } else { format!("{path}.{}", field.name) };
                match field.without_effect {
                    None => collect(field.shape, &path, out),
                    Some(reason) => match out.iter_mut().find(|(known, _)| *known == reason) {
                        Some((_, fields)) => fields.push(path),
                        None => out.push((reason, vec![path])),
                    },
                }
            }
        }
        Shape::Value(_) | Shape::OneOf(_) => {}
    }
}

fn tables() -> String {
    let mut out = String::from("| Kind | Fields without effect | Reason |\n| --- | --- | --- |\n");
    for kind in Kind::ALL {
        if let Some(reason) = kind.without_effect() {
            writeln!(out, "| `{kind}` | all | {reason} |").expect("a text grows");
            continue;
        }
        let mut found = Vec::new();
        collect(kind.shape(), "", &mut found);
        for (reason, fields) in found {
            let fields: Vec<String> = fields.iter().map(|field| format!("`{field}`")).collect();
            writeln!(out, "| `{kind}` | {} | {reason} |", fields.join(", ")).expect("a text grows");
        }
    }
    out
}

#[test]
fn the_page_lists_the_fields_without_effect() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/istio-configuration.md");
    let text = std::fs::read_to_string(&path).expect("a page");
    let (before, rest) = text.split_once(BEGIN).expect("the beginning of the table");
    let (_, after) = rest.split_once(END).expect("the end of the table");
    let expected = format!("{before}{BEGIN}{}{END}{after}", tables());
    if text != expected {
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, expected).expect("a page");
            return;
        }
        panic!("docs/istio-configuration.md is stale; UPDATE=1 cargo test -p tests --test model page");
    }
}
