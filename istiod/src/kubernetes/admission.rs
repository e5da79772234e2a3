//! Messages of Kubernetes admission webhooks (`admission.k8s.io/v1`).
//!
//! Objects stay JSON, so that a patch never removes a field that this version does not know.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};

/// Review that the API server sends.
#[derive(Debug, Deserialize)]
pub(crate) struct Review {
    pub(crate) request: Request,
}

/// Change that waits for admission.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Request {
    pub(crate) uid: String,
    /// `CREATE`, `UPDATE`, `DELETE` or `CONNECT`.
    pub(crate) operation: String,
    pub(crate) namespace: String,
    /// Object after the change; null for a deletion.
    pub(crate) object: Value,
    /// Object before the change; null for a creation.
    pub(crate) old_object: Value,
}

/// Decision about a [`Request`].
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Response {
    /// Reason for refusing the change; `None` if it is allowed.
    pub(crate) denial: Option<String>,
    /// Messages that the client shows to its user.
    pub(crate) warnings: Vec<String>,
    pub(crate) patch: Option<json_patch::Patch>,
}

impl Response {
    pub(crate) fn allow(warnings: Vec<String>) -> Self {
        Self { warnings, ..Self::default() }
    }

    pub(crate) fn deny(message: impl Into<String>) -> Self {
        Self { denial: Some(message.into()), ..Self::default() }
    }

    /// Returns the review that answers the request `uid`.
    pub(crate) fn into_review(self, uid: &str) -> Value {
        let patch = self.patch.filter(|patch| !patch.is_empty());
        let patch = patch.map(|patch| STANDARD.encode(json!(patch).to_string()));
        json!({
            "apiVersion": "admission.k8s.io/v1",
            "kind": "AdmissionReview",
            "response": {
                "uid": uid,
                "allowed": self.denial.is_none(),
                "status": self.denial.map(|message| json!({"code": 400, "reason": "BadRequest", "message": message})),
                "warnings": self.warnings,
                "patchType": patch.is_some().then_some("JSONPatch"),
                "patch": patch,
            },
        })
    }
}
