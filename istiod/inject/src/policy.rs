//! Decision whether a pod gets a sidecar.
//!
//! Labels of namespaces are not looked at here: the selectors of the webhook configuration decide which pods
//! reach the injector.

use std::fmt;

use registry::model::mesh::{LabelSelector, LabelSelectorOperator};
use serde_json::Value;

use crate::annotations::parse_bool;
use crate::injector::Injector;
use crate::json::{annotation, at, label};

/// Label and annotation with which a pod decides for itself.
pub(crate) const INJECT: &str = "sidecar.istio.io/inject";

/// Namespaces whose pods never get a sidecar.
const IGNORED_NAMESPACES: [&str; 4] = ["kube-system", "kube-public", "kube-node-lease", "local-path-storage"];

/// Reason why a pod gets no sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Skip {
    /// Capture rules would apply to the whole node.
    HostNetwork,
    IgnoredNamespace,
    Label,
    Annotation,
    NeverInjectSelector,
    Policy,
}

impl fmt::Display for Skip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::HostNetwork => "the pod uses the host network",
            Self::IgnoredNamespace => "the namespace belongs to Kubernetes itself",
            Self::Label => "the label sidecar.istio.io/inject is false",
            Self::Annotation => "the annotation sidecar.istio.io/inject is false",
            Self::NeverInjectSelector => "the pod matches neverInjectSelector",
            Self::Policy => "the injection policy is disabled",
        })
    }
}

/// Returns the reason why a pod gets no sidecar, or `None` if it gets one. The first rule that applies wins.
pub(crate) fn skip(injector: &Injector, pod: &Value, namespace: &str) -> Result<Option<Skip>, String> {
    if at(pod, "/spec/hostNetwork").as_bool() == Some(true) {
        return Ok(Some(Skip::HostNetwork));
    }
    if IGNORED_NAMESPACES.contains(&namespace) {
        return Ok(Some(Skip::IgnoredNamespace));
    }
    let own = [
        ("label", label(pod, INJECT), Skip::Label),
        ("annotation", annotation(pod, INJECT), Skip::Annotation),
    ];
    for (kind, value, skip) in own {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            let wanted = parse_bool(value).map_err(|problem| format!("{kind} {INJECT}: {problem}"))?;
            return Ok((!wanted).then_some(skip));
        }
    }
    if injector.never.iter().any(|selector| selects(selector, pod)) {
        return Ok(Some(Skip::NeverInjectSelector));
    }
    let wanted = injector.enabled || injector.always.iter().any(|selector| selects(selector, pod));
    Ok((!wanted).then_some(Skip::Policy))
}

/// Returns true if a selector matches the labels of a pod. As in Istio, an empty selector matches no pod.
fn selects(selector: &LabelSelector, pod: &Value) -> bool {
    let empty = selector.match_labels.is_empty() && selector.match_expressions.is_empty();
    let labels = selector.match_labels.iter().all(|(name, value)| label(pod, name) == Some(value));
    let expressions = selector.match_expressions.iter().all(|expression| {
        let value = label(pod, &expression.key);
        let listed = value.is_some_and(|value| expression.values.iter().any(|listed| listed == value));
        match expression.operator {
            LabelSelectorOperator::In => listed,
            LabelSelectorOperator::NotIn => !listed,
            LabelSelectorOperator::Exists => value.is_some(),
            LabelSelectorOperator::DoesNotExist => value.is_none(),
        }
    });
    !empty && labels && expressions
}
