//! Control plane as a StatefulSet that forms and repairs its cluster.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Value, json};
use tests::kubernetes::{Kubernetes, Namespace, until};
use tests::text;

const MANIFEST: &str = include_str!("stateful_set.yaml");
const RULE: &str =
    "{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: a}, spec: {host: a}}";

struct ControlPlane {
    cluster: Kubernetes,
    namespace: Namespace,
}

impl ControlPlane {
    async fn start(replicas: u32) -> anyhow::Result<Self> {
        let cluster = Kubernetes::shared().await?;
        let namespace = cluster.namespace("members", &[]).await?;
        let manifest = MANIFEST.replace("REPLICAS", &replicas.to_string()).replace("RULE", RULE);
        namespace.apply(&manifest).await?;
        namespace.rolled_out("statefulsets/istiod").await?;
        Ok(Self { cluster, namespace })
    }

    async fn istioctl(&self, pod: &str, args: &[&str]) -> anyhow::Result<String> {
        self.namespace.exec_ok(pod, "istiod", &[&["istioctl"], args].concat()).await
    }

    /// Returns the numbers and roles of the members, by the names of their pods.
    async fn members(&self, pod: &str) -> anyhow::Result<BTreeMap<String, (u64, String)>> {
        let list: Vec<Value> =
            serde_json::from_str(&self.istioctl(pod, &["members", "list", "-o", "json"]).await?)?;
        let entry = |member: &Value| {
            let id = member.get("id").and_then(Value::as_u64).unwrap_or(0);
            (text(member, "/name").to_owned(), (id, text(member, "/part").to_owned()))
        };
        let members: BTreeMap<_, _> = list.iter().map(entry).collect();
        ensure!(members.len() == list.len(), "a pod has several members: {list:?}");
        Ok(members)
    }

    /// Waits until there are `count` ready pods, whose members all vote. Returns their numbers.
    async fn voters(&self, count: usize) -> anyhow::Result<Vec<u64>> {
        let voters = until("the voters", || async {
            ensure!(self.namespace.ready_pods("app=istiod").await?.len() == count, "not all pods are ready");
            let members = self.members("istiod-0").await?;
            let votes = |(_, part): &(u64, String)| part == "leader" || part == "voter";
            ensure!(members.len() == count && members.values().all(votes), "{members:?}");
            Ok(members.into_values().map(|(id, _)| id).collect())
        });
        self.namespace.explain(voters.await).await
    }

    async fn scale(&self, replicas: u32) -> anyhow::Result<()> {
        let patch = json!({"spec": {"replicas": replicas}});
        self.cluster.patch(&self.namespace.path("statefulsets/istiod"), &patch).await.map(drop)
    }

    /// Deletes pods, with or without their volumes, and waits until new ones exist.
    async fn delete(&self, pods: &[&str], with_volumes: bool) -> anyhow::Result<()> {
        let mut deleted = Vec::new();
        for pod in pods {
            let path = self.namespace.path(&format!("pods/{pod}"));
            let uid = text(&self.cluster.get(&path).await?, "/metadata/uid").to_owned();
            if with_volumes {
                self.cluster
                    .remove(&self.namespace.path(&format!("persistentvolumeclaims/data-{pod}")))
                    .await?;
            }
            self.cluster.remove(&path).await?;
            deleted.push((path, uid));
        }
        for (path, uid) in deleted {
            self.cluster.wait_for(&path, |pod| text(pod, "/metadata/uid") != uid).await?;
        }
        Ok(())
    }

    async fn secret(&self, name: &str, key: &str) -> anyhow::Result<String> {
        let path = self.namespace.path(&format!("secrets/{name}"));
        let has_key = |secret: &Value| !text(secret, &format!("/data/{key}")).is_empty();
        let secret: Secret = serde_json::from_value(self.cluster.wait_for(&path, has_key).await?)?;
        Ok(String::from_utf8(secret.data.and_then(|mut data| data.remove(key)).context("no value")?.0)?)
    }

    async fn apply_rule(&self) -> anyhow::Result<()> {
        self.istioctl("istiod-0", &["apply", "-f", "/etc/istio/rule.yaml"]).await.map(drop)
    }

    async fn has_rule(&self, pod: &str) -> anyhow::Result<bool> {
        Ok(self.istioctl(pod, &["get", "destinationrules", "-o", "json"]).await?.contains("\"host\""))
    }

    async fn wait_for_log(&self, pod: &str, message: &str) -> anyhow::Result<()> {
        let found = until(message, || async {
            ensure!(self.namespace.logs(pod, "istiod").await?.contains(message), "not in the log of {pod}");
            Ok(())
        });
        self.namespace.explain(found.await).await
    }
}

#[tokio::test]
async fn pods_form_one_cluster_replace_a_lost_volume_and_follow_the_replicas() -> anyhow::Result<()> {
    let plane = ControlPlane::start(3).await?;
    let first = plane.voters(3).await?;
    plane.apply_rule().await?;
    let token = plane.secret("istiod-admin", "token").await?;
    let caller = plane.istioctl("istiod-2", &["--token", &token, "auth", "whoami"]).await?;
    ensure!(caller.contains("token/") && caller.contains("admin"), "{caller}");
    let root = plane.secret("istio-ca-secret", "root-cert.pem").await?;
    ensure!(plane.secret("istiod-admin", "ca.crt").await? == root);

    // The founder, which leads, loses its volume.
    let log = ::http::Request::get(plane.namespace.path("pods/istiod-0/log?follow=true")).body(Vec::new())?;
    let (log, deleted) =
        tokio::join!(plane.cluster.client.request_text(log), plane.delete(&["istiod-0"], true));
    let log = deleted.and(log.map_err(Into::into))?;
    ensure!(!log.contains("handover timed out"), "{log}");
    ensure!(log.contains("transferring leadership before stopping"), "{log}");
    let second = plane.voters(3).await?;
    ensure!(second.first() == Some(&4) && second.get(1..) == first.get(1..), "{first:?}, then {second:?}");
    ensure!(plane.has_rule("istiod-0").await?);

    plane.scale(1).await?;
    ensure!(plane.voters(1).await? == [4]);
    plane.cluster.wait_until_gone(&plane.namespace.path("pods/istiod-1")).await?;
    // Pods 1 and 2 get their earlier volumes.
    plane.scale(5).await?;
    let third = plane.voters(5).await?;
    ensure!(third.iter().all(|id| *id >= 4), "{third:?}");
    ensure!(plane.has_rule("istiod-1").await?);
    Ok(())
}

#[tokio::test]
async fn a_cluster_survives_a_restart_and_is_recovered_or_founded_again_only_on_request() -> anyhow::Result<()>
{
    let plane = ControlPlane::start(3).await?;
    let all = ["istiod-0", "istiod-1", "istiod-2"];
    let first = plane.voters(3).await?;
    plane.apply_rule().await?;
    let root = plane.secret("istiod-admin", "ca.crt").await?;
    plane.delete(&all, false).await?;
    ensure!(plane.voters(3).await? == first);

    plane.delete(&["istiod-0", "istiod-2"], true).await?;
    plane.wait_for_log("istiod-0", "the leader has not admitted this pod").await?;
    let record = plane.namespace.path("secrets/istiod-cluster");
    plane.cluster.patch(&record, &json!({"stringData": {"recover": "istiod-1"}})).await?;
    plane.delete(&["istiod-1"], false).await?;
    ensure!(plane.voters(3).await?.get(1) == first.get(1));
    ensure!(plane.has_rule("istiod-0").await?);

    plane.delete(&all, true).await?;
    plane.wait_for_log("istiod-0", "the leader has not admitted this pod").await?;
    plane.cluster.remove(&plane.namespace.path("secrets/istiod-admin")).await?;
    plane.cluster.remove(&record).await?;
    plane.voters(3).await?;
    ensure!(!plane.has_rule("istiod-0").await?);
    ensure!(
        plane.secret("istiod-admin", "ca.crt").await? == root,
        "workloads must still trust the control plane"
    );
    Ok(())
}
