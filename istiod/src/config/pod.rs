//! Place of a member in a StatefulSet of Kubernetes, from the command line.

/// Pod of a StatefulSet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// Name of the StatefulSet.
    pub set: String,
    pub namespace: String,
    /// Number at the end of the pod's name.
    pub ordinal: u32,
}

impl Pod {
    /// Creates the pod `name` of the StatefulSet `set`.
    ///
    /// # Errors
    ///
    /// The name or namespace is missing, or the name is not that of a pod of the StatefulSet.
    pub fn new(set: String, name: Option<&str>, namespace: Option<String>) -> Result<Self, String> {
        let (Some(name), Some(namespace)) = (name, namespace.filter(|namespace| !namespace.is_empty()))
        else {
            return Err(
                "--stateful-set: needs POD_NAME and POD_NAMESPACE; set them with the downward API".to_owned()
            );
        };
        let first = Self { set, namespace, ordinal: 0 };
        match first.ordinal_of(name) {
            Some(ordinal) => Ok(Self { ordinal, ..first }),
            None => Err(format!("--stateful-set: the pod {name} is not named like {}", first.name())),
        }
    }

    #[must_use]
    pub fn name(&self) -> String {
        self.name_of(self.ordinal)
    }

    /// Returns the name of a pod of the same StatefulSet.
    #[must_use]
    pub fn name_of(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}", self.set)
    }

    /// Returns the ordinal of a pod of the same StatefulSet, or `None` for any other name.
    #[must_use]
    pub fn ordinal_of(&self, name: &str) -> Option<u32> {
        let ordinal = name.rsplit_once('-')?.1.parse().ok()?;
        (self.name_of(ordinal) == name).then_some(ordinal)
    }

    /// Returns `HOST:PORT` of this pod behind the headless Service `SET-peers`.
    #[must_use]
    pub fn peer_address(&self, port: u16) -> String {
        format!("{}.{}-peers.{}.svc:{port}", self.name(), self.set, self.namespace)
    }

    /// Returns the host name of the Service through which clients reach all pods.
    #[must_use]
    pub fn service_host(&self) -> String {
        format!("{}.{}.svc", self.set, self.namespace)
    }
}
