//! Serialization of the state, as a whole and as key-value pairs for the store.
//!
//! Both forms are deterministic: equal states result in equal bytes. Every value begins with a version
//! number, so that values of older programs remain readable. Values can have any size; the store splits them
//! if necessary.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::changes::Changes;
use super::command::{ObjectKey, Registration, Revision};
use super::history::History;
use super::store_key::StoreKey;
use super::stored::{
    DecodeError, EndpointV1, HistoryV1, NodeV1, ObjectV1, RegistrationV1, ServiceV1, SourceV1,
};
use super::vip::VipTable;
use super::{State, history};
use crate::config::{Kind, Object};
use crate::model::service::{Endpoint, Hostname, Service};

/// First bytes of an encoded state. The last one is the format version.
const MAGIC: &[u8; 8] = b"MESHST\0\x01";
/// Format version of the values.
const VALUE_VERSION: u8 = 1;

#[derive(Serialize, Deserialize)]
struct MetaV1 {
    revision: u64,
    history_limit: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    history_age_ms: u64,
    /// Last revision that was removed from the history.
    #[serde(default, skip_serializing_if = "is_zero")]
    history_forgotten: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde asks for")]
fn is_zero(value: &u64) -> bool {
    *value == 0
}

#[derive(Serialize, Deserialize)]
struct EndpointsV1 {
    host: String,
    source: SourceV1,
    endpoints: Vec<EndpointV1>,
}

#[derive(Serialize, Deserialize)]
struct JwksV1 {
    url: String,
    jwks: Arc<str>,
}

#[derive(Serialize, Deserialize)]
struct VipV1 {
    host: String,
    index: u32,
}

impl State {
    /// Returns the keys that are affected by `changes`, in order, with their new values. A key without a
    /// value must be deleted.
    #[must_use]
    pub fn writes(&self, changes: &Changes) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let entries: BTreeMap<_, _> =
            changes.dirty_keys.iter().map(|key| (key.bytes(), self.value(key))).collect();
        entries.into_iter().collect()
    }

    /// Returns the whole state as key-value pairs.
    #[must_use]
    pub fn pairs(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let keys = [StoreKey::Meta, StoreKey::Mesh]
            .into_iter()
            .chain(self.jwks.keys().map(|url| StoreKey::Jwks(url.clone())))
            .chain(self.objects.keys().map(|key| StoreKey::Object(key.clone())))
            .chain(self.services.keys().map(|(host, source)| StoreKey::Service(host.clone(), source.clone())))
            .chain(
                self.endpoints.keys().map(|(host, source)| StoreKey::Endpoints(host.clone(), source.clone())),
            )
            .chain(self.workloads.keys().map(|key| StoreKey::Workload(key.clone())))
            .chain(self.nodes.keys().map(|key| StoreKey::Node(key.clone())))
            .chain(self.vips.iter().map(|(host, _)| StoreKey::Vip(host.clone())))
            .chain(self.history.entries().map(|entry| StoreKey::History(entry.revision)));
        keys.filter_map(|key| Some((key.bytes(), self.value(&key)?))).collect()
    }

    fn value(&self, key: &StoreKey) -> Option<Vec<u8>> {
        match key {
            StoreKey::Meta => Some(encode_value(&MetaV1 {
                revision: self.revision.0,
                history_limit: self.history.limit(),
                history_age_ms: self.history.age_ms(),
                history_forgotten: self.history.oldest_restorable().0,
            })),
            StoreKey::Mesh => self.mesh.as_deref().map(encode_value),
            StoreKey::Jwks(url) => self
                .jwks
                .get(url)
                .map(|jwks| encode_value(&JwksV1 { url: url.clone(), jwks: Arc::clone(jwks) })),
            StoreKey::Object(key) => {
                self.objects.get(key).map(|object| encode_value(&ObjectV1::stored(object)))
            }
            StoreKey::Service(host, source) => {
                let service = self.services.get(&(host.clone(), source.clone()))?;
                Some(encode_value(&ServiceV1::from(&**service)))
            }
            StoreKey::Endpoints(host, source) => {
                let endpoints = self.endpoints.get(&(host.clone(), source.clone()))?;
                Some(encode_value(&EndpointsV1 {
                    host: host.clone(),
                    source: source.into(),
                    endpoints: endpoints.iter().map(EndpointV1::from).collect(),
                }))
            }
            StoreKey::Workload(key) => {
                self.workloads.get(key).map(|r| encode_value(&RegistrationV1::from(&**r)))
            }
            StoreKey::Node(key) => {
                self.nodes.get(key).map(|locality| encode_value(&NodeV1::new(key, locality)))
            }
            StoreKey::Vip(host) => {
                self.vips.get(host).map(|index| encode_value(&VipV1 { host: host.clone(), index }))
            }
            StoreKey::History(revision) => {
                self.history.entry(*revision).map(|entry| encode_value(&HistoryV1::from(&**entry)))
            }
        }
    }

    /// Restores a state from key-value pairs.
    ///
    /// # Errors
    ///
    /// Returns a [`DecodeError`] if a pair was not written by [`State::writes`] or [`State::pairs`], or was
    /// written by a newer program.
    pub fn from_pairs<K, V>(pairs: impl IntoIterator<Item = (K, V)>) -> Result<Self, DecodeError>
    where
        K: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        let mut decoder = Decoder::default();
        for (key, value) in pairs {
            decoder.read(key.as_ref(), value.as_ref())?;
        }
        Ok(decoder.finish())
    }

    /// Encodes the whole state, with a checksum.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        let pairs = self.pairs();
        out.extend((pairs.len() as u64).to_le_bytes());
        for part in pairs.iter().flat_map(|(key, value)| [key, value]) {
            out.extend((part.len() as u64).to_le_bytes());
            out.extend(part);
        }
        out.extend(crc32c::crc32c(&out).to_le_bytes());
        out
    }

    /// Decodes a state that was written by [`State::encode`].
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError::Damaged`] if the bytes are truncated or modified, or the errors of
    /// [`State::from_pairs`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let damaged = |what| DecodeError::Damaged { what };
        let (body, checksum) = bytes.split_last_chunk::<4>().ok_or(damaged("it is too short"))?;
        let magic = body.strip_prefix(MAGIC);
        if magic.is_none() {
            return Err(match body.strip_prefix(b"MESHST\0").and_then(<[u8]>::first) {
                Some(found) => DecodeError::Version { found: u32::from(*found), newest: 1 },
                None => damaged("it does not start with the header of a state"),
            });
        }
        if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
            return Err(damaged("the checksum does not match"));
        }
        let mut rest = magic.unwrap_or_default();
        let count = read_u64(&mut rest).ok_or(damaged("the number of entries is missing"))?;
        let mut decoder = Decoder::default();
        for _ in 0..count {
            let key = read_bytes(&mut rest).ok_or(damaged("a key is truncated"))?;
            let value = read_bytes(&mut rest).ok_or(damaged("a value is truncated"))?;
            decoder.read(key, value)?;
        }
        if rest.is_empty() { Ok(decoder.finish()) } else { Err(damaged("there are extra bytes at the end")) }
    }
}

fn read_u64(rest: &mut &[u8]) -> Option<u64> {
    let (number, tail) = rest.split_first_chunk::<8>()?;
    *rest = tail;
    Some(u64::from_le_bytes(*number))
}

fn read_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(read_u64(rest)?).ok()?;
    let (part, tail) = rest.split_at_checked(len)?;
    *rest = tail;
    Some(part)
}

/// Encodes a value: the version number, then JSON.
fn encode_value<T: Serialize + ?Sized>(content: &T) -> Vec<u8> {
    let mut out = vec![VALUE_VERSION];
    // Serialization of plain data with string keys to memory cannot fail.
    out.extend(serde_json::to_vec(content).unwrap_or_default());
    out
}

fn decode_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match bytes.split_first() {
        Some((&VALUE_VERSION, json)) => Ok(serde_json::from_slice(json)?),
        Some((&found, _)) => Err(DecodeError::Version { found: u32::from(found), newest: 1 }),
        None => Err(DecodeError::Damaged { what: "a value is empty" }),
    }
}

/// Collects decoded key-value pairs.
#[derive(Default)]
struct Decoder {
    state: State,
    vips: BTreeMap<Hostname, u32>,
    history: BTreeMap<Revision, history::Entry>,
    retention: history::Retention,
    forgotten: Revision,
}

impl Decoder {
    fn read(&mut self, key: &[u8], value: &[u8]) -> Result<(), DecodeError> {
        let state = &mut self.state;
        let kind = key.split(|byte| *byte == b'/').next().unwrap_or_default();
        match kind {
            b"meta" => {
                let meta: MetaV1 = decode_value(value)?;
                state.revision = Revision(meta.revision);
                self.retention =
                    history::Retention { entries: meta.history_limit, age_ms: meta.history_age_ms };
                self.forgotten = Revision(meta.history_forgotten);
            }
            b"mesh" => state.mesh = Some(Arc::new(decode_value::<Value>(value)?)),
            b"jwks" => {
                let JwksV1 { url, jwks } = decode_value(value)?;
                state.jwks.insert(url, jwks);
            }
            b"object" => {
                let object = Object::try_from(decode_value::<ObjectV1>(value)?)?;
                state.objects.insert(ObjectKey::of(&object), Arc::new(object));
            }
            b"service" => {
                let service = Arc::new(Service::from(decode_value::<ServiceV1>(value)?));
                state.kubernetes_index.insert(&service);
                state.services.insert((service.hostname.clone(), service.source.clone()), service);
            }
            b"node" => {
                let (key, locality) = decode_value::<NodeV1>(value)?.into_parts();
                state.nodes.insert(key, locality);
            }
            b"endpoints" => {
                let EndpointsV1 { host, source, endpoints } = decode_value(value)?;
                let endpoints = endpoints.into_iter().map(Endpoint::from).collect();
                state.endpoints.insert((host, source.into()), endpoints);
            }
            b"workload" => {
                let registration = Registration::from(decode_value::<RegistrationV1>(value)?);
                state.workloads.insert(registration.key(), Arc::new(registration));
            }
            b"vip" => {
                let VipV1 { host, index } = decode_value(value)?;
                self.vips.insert(host, index);
            }
            b"history" => {
                let entry = history::Entry::from(decode_value::<HistoryV1>(value)?);
                self.history.insert(entry.revision, entry);
            }
            _ => return Err(DecodeError::Key { key: String::from_utf8_lossy(key).into_owned() }),
        }
        Ok(())
    }

    fn finish(self) -> State {
        let mut state = self.state;
        state.vips = VipTable::restore(self.vips);
        state.history = History::restore(self.retention, self.forgotten, self.history);
        let entries: BTreeSet<ObjectKey> =
            state.objects_of(Kind::ServiceEntry).map(|(key, _)| key.clone()).collect();
        for key in entries {
            let object = state.objects.get(&key).cloned();
            state.index_service_entry(&key, None, object.as_deref());
        }
        state
    }
}
