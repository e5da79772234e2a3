//! Injection of the pods and manifests in `cases/`.
//!
//! Each YAML document is a case with these fields:
//!
//! | field | meaning |
//! | --- | --- |
//! | `case` | sentence that states what holds |
//! | `config`, `values`, `mesh`, `objects` | configuration; `values` is merged over a hub and a tag |
//! | `pod` or `manifest`, `namespace` | input; a pod without containers gets one named `app` |
//! | `expect` | part of the result |
//! | `order` | names of init containers and containers |
//! | `warnings`, `error`, `skipped` | parts of the messages |
//!
//! In `expect`, null stands for a missing field, a mapping selects entries of a list by name, and a mapping
//! looks into a string with JSON. Every result must also stay the same when it is injected again.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a case that cannot be read must fail")]

use std::path::Path;
use std::sync::Arc;

use inject::{Injector, Mesh, Outcome, inject_manifest, inject_pod};
use registry::config::{parse_mesh, parse_value, yaml};
use serde_json::{Value, json};

/// Returns the differences between a value and the part of it that a case expects.
fn differences(path: &str, actual: &Value, expected: &Value) -> Vec<String> {
    let Value::Object(fields) = expected else {
        let difference = format!("{path}: expected {expected}, found {actual}");
        return if actual == expected { Vec::new() } else { vec![difference] };
    };
    let parsed = actual.as_str().map(|text| serde_json::from_str::<Value>(text).unwrap());
    let actual = parsed.as_ref().unwrap_or(actual);
    let field = |key: &str| match actual.as_array() {
        Some(list) => list.iter().find(|entry| entry["name"] == key).unwrap_or(&Value::Null),
        None => &actual[key],
    };
    fields.iter().flat_map(|(key, value)| differences(&format!("{path}.{key}"), field(key), value)).collect()
}

/// Returns the result of a case with its warnings, or the error or the reason for skipping.
fn inject(case: &Value, input: &Value) -> Result<(Value, Vec<String>), (&'static str, String)> {
    let text = |key: &str| if case[key].is_null() { String::new() } else { case[key].to_string() };
    let mut values = case["values"].clone();
    for (key, default) in [("hub", "example.com/mesh"), ("tag", "1.0")] {
        if values["global"][key].is_null() {
            values["global"][key] = default.into();
        }
    }
    let injector =
        Injector::parse(&text("config"), &values.to_string()).map_err(|e| ("error", e.to_string()))?;
    let (config, ..) = parse_mesh("mesh", &text("mesh")).unwrap();
    let objects = case["objects"].as_array().into_iter().flatten();
    let objects: Vec<_> =
        objects.flat_map(|o| parse_value("default", "case", o).unwrap().0).map(Arc::new).collect();
    let mesh = Mesh { config: &config, trust_domain: "example.org", proxy_configs: &objects };
    let namespace = case["namespace"].as_str().unwrap_or("shop");
    if !case["manifest"].is_null() {
        let injected = inject_manifest(&injector, &mesh, namespace, input.clone());
        return injected.map(|out| (out.object, out.warnings)).map_err(|e| ("error", e.to_string()));
    }
    match inject_pod(&injector, &mesh, namespace, input).map_err(|e| ("error", e.to_string()))? {
        Outcome::Injected { pod, warnings } => Ok((pod, warnings)),
        Outcome::Skipped(skip) => Err(("skipped", skip.to_string())),
    }
}

fn texts(value: &Value) -> Vec<&str> {
    value.as_array().into_iter().flatten().chain([value]).filter_map(Value::as_str).collect()
}

/// Returns what is wrong with the result of a case.
fn check(case: &Value) -> Vec<String> {
    let mut input = case["manifest"].clone();
    if input.is_null() {
        input = case["pod"].clone();
        if input["spec"]["containers"].is_null() {
            input["spec"]["containers"] = json!([{"name": "app", "image": "app:1"}]);
        }
    }
    let (result, warnings) = match inject(case, &input) {
        Ok(injected) => injected,
        Err((kind, message)) => {
            let parts = texts(&case[kind]);
            let expected = !parts.is_empty() && parts.iter().all(|part| message.contains(part));
            return if expected { Vec::new() } else { vec![format!("{kind}: {message}")] };
        }
    };
    let mut wrong = Vec::new();
    if !case["error"].is_null() || !case["skipped"].is_null() {
        wrong.push("the pod was injected".to_owned());
    }
    if !case["expect"].is_null() {
        wrong.extend(differences("", &result, &case["expect"]));
    }
    if !case["order"].is_null() {
        let names = |list: &str| -> Value {
            result["spec"][list].as_array().into_iter().flatten().map(|entry| entry["name"].clone()).collect()
        };
        wrong.extend(differences(
            "order",
            &json!([names("initContainers"), names("containers")]),
            &case["order"],
        ));
    }
    let expected = texts(&case["warnings"]);
    if warnings.len() != expected.len()
        || !warnings.iter().zip(expected).all(|(found, part)| found.contains(part))
    {
        wrong.push(format!("warnings: {warnings:?}"));
    }
    let again = inject(case, &result).map(|(again, _)| again);
    if again.as_ref() != Ok(&result) {
        wrong.push(format!("a second injection changes {result} to {again:?}"));
    }
    wrong
}

fn run(file: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cases").join(file);
    let (documents, errors) = yaml::read(&std::fs::read_to_string(path).unwrap());
    assert!(errors.is_empty() && !documents.is_empty(), "{file}: {errors:?}");
    let mut failures = Vec::new();
    for document in &documents {
        let case = document.to_json();
        let place = format!("{file}:{}: {}", document.at.line, case["case"]);
        failures.extend(check(&case).iter().map(|wrong| format!("{place}: {wrong}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn the_first_rule_that_applies_decides_whether_a_pod_is_injected() {
    run("policy.yaml");
}

#[test]
fn the_sidecar_follows_values_and_annotations() {
    run("sidecar.yaml");
}

#[test]
fn proxy_settings_are_merged_in_istios_order() {
    run("proxy_config.yaml");
}

#[test]
fn probes_and_prometheus_are_pointed_at_the_agent() {
    run("probes.yaml");
}

#[test]
fn templates_and_own_containers_are_merged() {
    run("templates.yaml");
}

#[test]
fn mistakes_are_refused_with_the_fix() {
    run("mistakes.yaml");
}

#[test]
fn manifests_get_the_sidecar_in_their_pod_templates() {
    run("manifests.yaml");
}
