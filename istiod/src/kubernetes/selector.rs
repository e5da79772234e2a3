//! Label selectors of the mesh configuration.

use registry::merge::accessors::{Labels, contains};
use registry::model::mesh::{LabelSelector, LabelSelectorOperator, LabelSelectorRequirement};

/// Returns whether `discoverySelectors` include a namespace with these labels: one of them matches, or there
/// are none.
pub(crate) fn matches(selectors: &[LabelSelector], labels: &Labels) -> bool {
    let holds = |requirement: &LabelSelectorRequirement| {
        let value = labels.get(&requirement.key);
        let is_listed = value.is_some_and(|value| requirement.values.contains(value));
        match requirement.operator {
            LabelSelectorOperator::In => is_listed,
            LabelSelectorOperator::NotIn => !is_listed,
            LabelSelectorOperator::Exists => value.is_some(),
            LabelSelectorOperator::DoesNotExist => value.is_none(),
        }
    };
    let matches = |selector: &LabelSelector| {
        contains(labels, &selector.match_labels) && selector.match_expressions.iter().all(holds)
    };
    selectors.is_empty() || selectors.iter().any(matches)
}
