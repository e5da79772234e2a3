//! Strategic merge of partial pods, as `kubectl patch` does it.

use serde_json::Value;

/// Lists whose entries are merged, with the field that identifies an entry. Other lists are replaced.
const MERGE_KEYS: [(&str, &str); 12] = [
    ("containers", "name"),
    ("initContainers", "name"),
    ("env", "name"),
    ("volumes", "name"),
    ("imagePullSecrets", "name"),
    ("resourceClaims", "name"),
    ("schedulingGates", "name"),
    ("ports", "containerPort"),
    ("volumeMounts", "mountPath"),
    ("volumeDevices", "devicePath"),
    ("hostAliases", "ip"),
    ("topologySpreadConstraints", "topologyKey"),
];

/// Lists whose entries are replaced as a whole, because their fields exclude each other.
const ATOMIC_ENTRIES: [&str; 2] = ["env", "volumes"];

/// Actions of probes and lifecycle hooks, of which only one may be set.
const ACTIONS: [&str; 5] = ["exec", "httpGet", "tcpSocket", "grpc", "sleep"];

/// Merges `over` into `base`. Null in `over` changes nothing.
pub(crate) fn merge(base: &mut Value, over: &Value) {
    merge_field("", base, over);
}

fn merge_field(field: &str, base: &mut Value, over: &Value) {
    let key = MERGE_KEYS.iter().find(|(list, _)| *list == field).map(|(_, key)| *key);
    match (base, over, key) {
        (_, Value::Null, _) => {}
        (Value::Object(base), Value::Object(over), _) => {
            let has_action = field.ends_with("Probe") || field == "postStart" || field == "preStop";
            if has_action && let Some(action) = ACTIONS.iter().find(|action| over.contains_key(**action)) {
                base.retain(|name, _| name == action || !ACTIONS.contains(&name.as_str()));
            }
            for (name, value) in over.iter().filter(|(_, value)| !value.is_null()) {
                merge_field(name, base.entry(name).or_insert(Value::Null), value);
            }
        }
        (Value::Array(base), Value::Array(over), Some(key)) => {
            // Entries are matched only with earlier ones of `base`, so a port for both TCP and UDP survives.
            let mut unmatched: Vec<usize> = (0..base.len()).collect();
            for entry in over {
                let same = |index: &usize| base.get(*index).is_some_and(|old| old.get(key) == entry.get(key));
                let found = unmatched.iter().position(same).map(|position| unmatched.remove(position));
                match found.and_then(|index| base.get_mut(index)) {
                    Some(old) if ATOMIC_ENTRIES.contains(&field) => old.clone_from(entry),
                    Some(old) => merge(old, entry),
                    None => base.push(entry.clone()),
                }
            }
        }
        (base, ..) => base.clone_from(over),
    }
}
