//! StatefulSet of the control plane, and the Secrets that belong to it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use k8s_openapi::ByteString;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Resource as _};

use crate::cluster::stateful_set::Record;
use crate::config::pod::Pod;

/// Time limit of a request to the API server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Keys of the Secret with the [`Record`]. A request is followed by the name of its pod.
const ROSTER_KEY: &str = "cluster";
const REQUEST_PREFIX: &str = "join.";
const RECOVER_KEY: &str = "recover";

/// Client for the objects in the pod's namespace.
#[derive(Clone)]
pub(super) struct Objects {
    pub(super) pod: Pod,
    secrets: Api<Secret>,
    sets: Api<StatefulSet>,
}

/// Facts of the StatefulSet.
pub(super) struct Set {
    pub(super) replicas: u32,
    pub(super) owner: Option<OwnerReference>,
}

/// Secret as it was read. Writing it fails if somebody else has written it since.
pub(super) struct StoredSecret(Secret);

impl Objects {
    /// Creates a client with the credentials of the pod's service account.
    pub(super) fn connect(pod: &Pod) -> anyhow::Result<Self> {
        let config =
            kube::Config::incluster().context("--stateful-set needs the token of a service account")?;
        let client = kube::Client::try_from(config)?;
        let secrets = Api::namespaced(client.clone(), &pod.namespace);
        Ok(Self { pod: pod.clone(), secrets, sets: Api::namespaced(client, &pod.namespace) })
    }

    /// Returns the name of the Secret with the [`Record`].
    pub(super) fn record_name(&self) -> String {
        format!("{}-cluster", self.pod.set)
    }

    /// Reads the StatefulSet. Fails if it is being deleted.
    pub(super) async fn set(&self) -> anyhow::Result<Set> {
        let name = &self.pod.set;
        let set =
            in_time(self.sets.get(name)).await.with_context(|| format!("cannot read StatefulSet {name}"))?;
        anyhow::ensure!(set.metadata.deletion_timestamp.is_none(), "StatefulSet {name} is being deleted");
        let spec = &set.spec;
        let first = spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0);
        anyhow::ensure!(first == 0, "StatefulSet {name}: spec.ordinals.start must be 0");
        anyhow::ensure!(
            spec.pod_management_policy.as_deref() == Some("Parallel"),
            "StatefulSet {name}: spec.podManagementPolicy must be Parallel, because no pod is ready without a majority"
        );
        let replicas = u32::try_from(spec.replicas.unwrap_or(1))?;
        Ok(Set { replicas, owner: set.owner_ref(&()) })
    }

    /// Reads a Secret. One that does not exist is empty.
    pub(super) async fn read(&self, name: &str) -> anyhow::Result<StoredSecret> {
        let found = in_time(self.secrets.get_opt(name))
            .await
            .with_context(|| format!("cannot read Secret {name}"))?;
        let metadata = ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() };
        Ok(StoredSecret(found.unwrap_or(Secret { metadata, ..Secret::default() })))
    }

    /// Replaces the data of a Secret, or creates it. With an owner, the Secret is deleted together with that.
    /// Returns false if somebody else has written it since it was read.
    pub(super) async fn write(
        &self,
        StoredSecret(mut secret): StoredSecret,
        data: BTreeMap<String, String>,
        owner: Option<&OwnerReference>,
    ) -> anyhow::Result<bool> {
        secret.data =
            Some(data.into_iter().map(|(key, text)| (key, ByteString(text.into_bytes()))).collect());
        secret.metadata.owner_references = owner.map(|owner| vec![owner.clone()]);
        let (name, params) = (secret.metadata.name.clone().unwrap_or_default(), PostParams::default());
        let request = async {
            let written = match secret.metadata.resource_version {
                Some(_) => self.secrets.replace(&name, &params, &secret).await,
                None => self.secrets.create(&params, &secret).await,
            };
            match written {
                Err(kube::Error::Api(status)) if status.is_conflict() || status.is_already_exists() => {
                    Ok(false)
                }
                other => other.map(|_| true),
            }
        };
        in_time(Box::pin(request)).await.with_context(|| format!("cannot write Secret {name}"))
    }

    pub(super) async fn read_record(&self) -> anyhow::Result<(StoredSecret, Record)> {
        let name = self.record_name();
        let secret = self.read(&name).await?;
        let record =
            decode(&secret).with_context(|| format!("Secret {name}: the key {ROSTER_KEY} is damaged"))?;
        Ok((secret, record))
    }

    /// Writes the record, as [`Objects::write`] does.
    pub(super) async fn write_record(
        &self,
        stored: StoredSecret,
        record: &Record,
        set: &Set,
    ) -> anyhow::Result<bool> {
        self.write(stored, encode(record)?, set.owner.as_ref()).await
    }
}

impl StoredSecret {
    /// Returns the value of a key, unless it is empty or not text.
    pub(super) fn text(&self, key: &str) -> Option<&str> {
        let value = self.0.data.as_ref()?.get(key)?;
        std::str::from_utf8(&value.0).ok().filter(|text| !text.is_empty())
    }

    pub(super) fn exists(&self) -> bool {
        self.0.metadata.resource_version.is_some()
    }
}

async fn in_time<T>(request: impl Future<Output = kube::Result<T>>) -> anyhow::Result<T> {
    Ok(tokio::time::timeout(REQUEST_TIMEOUT, request).await.context("the API server does not answer")??)
}

/// Parses a record. Damaged requests are left out, since their pods write them again. A damaged roster is an
/// error, because a missing one allows a new cluster.
fn decode(secret: &StoredSecret) -> serde_json::Result<Record> {
    let keys = secret.0.data.iter().flat_map(BTreeMap::keys);
    let request = |key: &String| {
        Some((key.strip_prefix(REQUEST_PREFIX)?.to_owned(), serde_json::from_str(secret.text(key)?).ok()?))
    };
    let roster = secret.0.data.as_ref().and_then(|data| data.get(ROSTER_KEY));
    Ok(Record {
        roster: roster.map(|bytes| serde_json::from_slice(&bytes.0)).transpose()?,
        requests: keys.filter_map(request).collect(),
        recover: secret.text(RECOVER_KEY).map(|name| name.trim().to_owned()),
    })
}

fn encode(record: &Record) -> serde_json::Result<BTreeMap<String, String>> {
    let mut data = BTreeMap::new();
    if let Some(roster) = &record.roster {
        data.insert(ROSTER_KEY.to_owned(), serde_json::to_string(roster)?);
    }
    for (name, request) in &record.requests {
        data.insert(format!("{REQUEST_PREFIX}{name}"), serde_json::to_string(request)?);
    }
    data.extend(record.recover.clone().map(|name| (RECOVER_KEY.to_owned(), name)));
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(data: &BTreeMap<String, String>) -> StoredSecret {
        let data = data.iter().map(|(key, text)| (key.clone(), ByteString(text.clone().into_bytes())));
        StoredSecret(Secret { data: Some(data.collect()), ..Secret::default() })
    }

    #[test]
    fn the_stored_record_keeps_its_form_and_a_damaged_roster_is_not_a_missing_one() {
        let hash = "ab".repeat(32);
        let mut data = BTreeMap::from([
            (
                "cluster".to_owned(),
                format!(r#"{{"ca":"{hash}","peers":["a:1"],"retired":[2],"tickets":["pod-1"]}}"#),
            ),
            ("join.istiod-1".to_owned(), format!(r#"{{"ticket":"pod-1","secret":"{hash}"}}"#)),
            ("recover".to_owned(), "istiod-0".to_owned()),
        ]);
        let record = decode(&secret(&data)).unwrap();
        assert_eq!(encode(&record).unwrap(), data);
        data.insert("join.istiod-2".to_owned(), "{".to_owned());
        assert_eq!(decode(&secret(&data)).unwrap(), record);
        data.insert("cluster".to_owned(), String::new());
        assert!(decode(&secret(&data)).is_err());
    }
}
