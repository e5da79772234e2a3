//! Folders of YAML files as a source of objects.
//!
//! [`Folder`] makes all decisions without IO. [`watch()`] reads the folder periodically. An annotation marks
//! the objects of a folder, so that a restarted member recognizes them.
//!
//! Uncertain observations change nothing:
//!
//! - A file that cannot be read or parsed keeps its last valid objects.
//! - A folder that is missing or empty keeps all its objects.
//! - A change to a file takes effect after two scans with the same content: the file may be half written
//!   or about to be renamed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::diff_objects;
use crate::config::{self, Object, SOURCE_ANNOTATION};
use crate::snapshot::Snapshot;
use crate::state::{Command, ObjectKey};

/// Maximum size of a file in bytes.
const MAX_FILE_SIZE: u64 = 8 << 20;

/// Parses a file into objects. The arguments are its name and content; errors are returned together.
pub type Parse = fn(&str, &str) -> Result<Vec<Object>, Vec<String>>;

/// Content of the files in a folder by name, or the reason why a file cannot be read.
pub type Files = BTreeMap<String, Result<String, String>>;

/// A problem with a folder that its owner should fix.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// Name of the file; empty for a problem with the folder.
    pub file: String,
    /// Description of the problem and its effect.
    pub message: String,
}

/// Result of a scan.
#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    /// Change to propose.
    pub command: Option<Command>,
    /// Current problems with the folder.
    pub problems: Vec<Problem>,
}

/// State of a watched folder.
#[derive(Debug)]
pub struct Folder {
    name: String,
    parse: Parse,
    files: BTreeMap<String, File>,
    /// True if the last scan found files.
    scanned: bool,
}

#[derive(Debug)]
struct File {
    found: Result<String, String>,
    /// True if two consecutive scans found the same content.
    settled: bool,
    /// Result of parsing the file; `None` until it is settled.
    parsed: Option<Result<Vec<Arc<Object>>, Vec<String>>>,
}

impl Folder {
    /// Creates a folder with Istio's objects. Its `name` must stay the same across restarts, because it marks
    /// the objects.
    #[must_use]
    pub fn of_objects(name: &str) -> Self {
        Self::new(name, |file, text| match config::parse(file, text) {
            Ok((objects, _)) => Ok(objects),
            Err(mistakes) => Err(mistakes.iter().map(ToString::to_string).collect()),
        })
    }

    /// Creates a folder whose files are parsed by `parse`.
    #[must_use]
    pub fn new(name: &str, parse: Parse) -> Self {
        Self { name: name.to_owned(), parse, files: BTreeMap::new(), scanned: false }
    }

    /// Processes a scan of the folder and returns the necessary change. `files` is `None` if the folder could
    /// not be read; `current` are all objects in the state.
    pub fn reconcile<'a>(
        &mut self,
        files: Option<Files>,
        current: impl IntoIterator<Item = &'a Arc<Object>>,
    ) -> Plan {
        let files = files.filter(|files| !files.is_empty());
        let first = !std::mem::replace(&mut self.scanned, files.is_some());
        let Some(files) = files else {
            let message =
                "the folder cannot be read or contains no YAML files; its objects are kept".to_owned();
            return Plan { command: None, problems: vec![Problem { file: String::new(), message }] };
        };
        let missing = self.files.keys().filter(|name| !files.contains_key(*name)).cloned().collect();
        let vanished = (!first).then_some(missing);
        self.files.retain(|name, _| files.contains_key(name));
        for (name, found) in files {
            self.update_file(name, found);
        }
        self.plan(vanished.as_ref(), current)
    }

    fn update_file(&mut self, name: String, found: Result<String, String>) {
        match self.files.get_mut(&name) {
            Some(file) if file.found == found => file.settled = true,
            Some(_) | None => {
                let file = File { found, settled: false, parsed: None };
                self.files.insert(name.clone(), file);
            }
        }
        let (source, parse) = (self.source(&name), self.parse);
        let Some(file) = self.files.get_mut(&name).filter(|file| file.settled && file.parsed.is_none())
        else {
            return;
        };
        file.parsed = Some(match &file.found {
            Err(reason) => Err(vec![reason.clone()]),
            Ok(text) => parse(&name, text).map(|objects| {
                let annotated = objects.into_iter().map(|mut object| {
                    object.annotations.insert(SOURCE_ANNOTATION.to_owned(), source.clone());
                    Arc::new(object)
                });
                annotated.collect()
            }),
        });
    }

    /// Computes the change. `vanished` contains the files of the previous scan that are missing now; `None`
    /// for the first scan.
    fn plan<'a>(
        &self,
        vanished: Option<&BTreeSet<String>>,
        current: impl IntoIterator<Item = &'a Arc<Object>>,
    ) -> Plan {
        let mut owned = BTreeMap::new();
        let mut foreign = BTreeSet::new();
        for object in current {
            let owner = object.annotations.get(SOURCE_ANNOTATION);
            if owner.is_some_and(|owner| self.file_of(owner).is_some()) {
                owned.insert(ObjectKey::of(object), Arc::clone(object));
            } else {
                foreign.insert(ObjectKey::of(object));
            }
        }
        let mut plan = Plan::default();
        let mut desired: BTreeMap<ObjectKey, Arc<Object>> = BTreeMap::new();
        for (name, file) in &self.files {
            let mut problem = |message: String| plan.problems.push(Problem { file: name.clone(), message });
            match &file.parsed {
                None => {}
                Some(Err(mistakes)) => {
                    let messages =
                        mistakes.iter().map(|mistake| format!("{mistake}; its last valid objects are kept"));
                    messages.for_each(&mut problem);
                }
                Some(Ok(objects)) => {
                    for object in objects {
                        let key = ObjectKey::of(object);
                        if foreign.contains(&key) {
                            problem(format!("{key} was not created from this folder and is not changed"));
                            continue;
                        }
                        match desired.entry(key) {
                            Entry::Vacant(free) => {
                                free.insert(Arc::clone(object));
                            }
                            Entry::Occupied(taken) => {
                                problem(format!(
                                    "{} is also defined in an earlier file, which takes precedence",
                                    taken.key()
                                ));
                            }
                        }
                    }
                }
            }
        }
        // Files that are unreadable, invalid or not settled keep their objects.
        for (key, object) in &owned {
            let owner = object.annotations.get(SOURCE_ANNOTATION).and_then(|owner| self.file_of(owner));
            let is_uncertain = owner.is_some_and(|name| match self.files.get(name) {
                Some(file) => !matches!(file.parsed, Some(Ok(_))),
                None => vanished.is_none_or(|vanished| vanished.contains(name)),
            });
            if is_uncertain {
                desired.entry(key.clone()).or_insert_with(|| Arc::clone(object));
            }
        }
        plan.command = diff_objects(&owned, &desired);
        plan
    }

    fn source(&self, file: &str) -> String {
        format!("file:{}/{file}", self.name)
    }

    /// Returns the file that an annotation refers to, if it is in this folder.
    fn file_of<'o>(&self, owner: &'o str) -> Option<&'o str> {
        owner.strip_prefix("file:")?.strip_prefix(self.name.as_str())?.strip_prefix('/')
    }
}

/// Scans the folder `path` at the interval `every` and sends changes to `commands`, until `stop` is
/// cancelled.
///
/// If the channel is full, scanning pauses. The next scan compares with the state at that time.
pub async fn watch(
    mut folder: Folder,
    path: PathBuf,
    every: Duration,
    snapshot: watch::Receiver<Arc<Snapshot>>,
    commands: mpsc::Sender<Command>,
    stop: CancellationToken,
) {
    let mut ticks = tokio::time::interval(every);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut reported = Vec::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let files = read(&path).await;
        let current = Arc::clone(&snapshot.borrow());
        let plan = folder.reconcile(files, current.objects());
        if plan.problems != reported {
            for problem in &plan.problems {
                tracing::warn!(folder = %path.display(), file = problem.file, problem = problem.message, "problem in configuration folder");
            }
            reported = plan.problems;
        }
        let Some(command) = plan.command else { continue };
        tokio::select! {
            () = stop.cancelled() => return,
            sent = commands.send(command) => if sent.is_err() { return },
        }
    }
}

/// Reads the YAML and JSON files in `path`, without subfolders. Returns `None` if the folder cannot be
/// listed.
async fn read(path: &Path) -> Option<Files> {
    let mut entries = tokio::fs::read_dir(path).await.ok()?;
    let mut files = Files::new();
    while let Some(entry) = entries.next_entry().await.ok()? {
        let Ok(name) = entry.file_name().into_string() else { continue };
        let is_supported = [".yaml", ".yml", ".json"].iter().any(|end| name.ends_with(end));
        if is_supported && !name.starts_with('.') {
            files.insert(name, read_file(&entry.path()).await);
        }
    }
    Some(files)
}

async fn read_file(path: &Path) -> Result<String, String> {
    let size = tokio::fs::metadata(path).await.map_err(|error| format!("cannot be read: {error}"))?.len();
    if size > MAX_FILE_SIZE {
        return Err(format!("has {size} bytes, more than the limit of {MAX_FILE_SIZE}"));
    }
    tokio::fs::read_to_string(path).await.map_err(|error| format!("cannot be read: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Kind;
    use crate::state::{Batch, Revision, State};
    use serde_json::json;

    /// Parses lines of the form `name=value`. A line without `=` is an error.
    fn parse(file: &str, text: &str) -> Result<Vec<Object>, Vec<String>> {
        let object = |line: &str| {
            let (name, value) =
                line.split_once('=').ok_or_else(|| vec![format!("{file}: {line}: no value")])?;
            Ok(Object::new(Kind::DestinationRule, "a", name, json!({"host": value})))
        };
        text.lines().map(object).collect()
    }

    struct World {
        folder: Folder,
        state: State,
    }

    impl World {
        fn new() -> Self {
            Self { folder: Folder::new("f", parse), state: State::default() }
        }

        /// Scans the folder, applies the change, and returns true if there was one.
        fn scan(&mut self, files: &[(&str, &str)]) -> bool {
            let files =
                files.iter().map(|(name, text)| ((*name).to_owned(), Ok((*text).to_owned()))).collect();
            self.scan_result(Some(files)).0
        }

        fn scan_result(&mut self, files: Option<Files>) -> (bool, Vec<String>) {
            let current: Vec<_> = self.state.objects().map(|(_, object)| Arc::clone(object)).collect();
            let plan = self.folder.reconcile(files, &current);
            let problems = plan.problems.into_iter().map(|p| format!("{}: {}", p.file, p.message)).collect();
            let changed = plan.command.is_some();
            self.apply(plan.command);
            (changed, problems)
        }

        fn apply(&mut self, commands: impl IntoIterator<Item = Command>) {
            let commands = commands.into_iter().collect();
            let next = Revision(self.state.revision().0 + 1);
            self.state.apply(next, &Batch { time_ms: 0, author: String::new(), commands });
        }

        fn objects(&self) -> String {
            let text =
                |object: &Arc<Object>| format!("{}={}", object.name, object.raw["host"].as_str().unwrap());
            self.state.objects().map(|(_, object)| text(object)).collect::<Vec<_>>().join(" ")
        }
    }

    #[test]
    fn a_file_takes_effect_after_two_scans_with_the_same_content() {
        let mut world = World::new();
        assert!(!world.scan(&[("1.yaml", "x=1")]), "the file may be half written");
        assert!(world.scan(&[("1.yaml", "x=1")]));
        assert!(!world.scan(&[("1.yaml", "x=1")]), "a change is proposed only once");
        assert!(!world.scan(&[("1.yaml", "x=1\ny=2")]));
        assert_eq!(world.objects(), "x=1", "the previous objects are kept until the file is settled");
        assert!(world.scan(&[("1.yaml", "x=1\ny=2")]));
        assert_eq!(world.objects(), "x=1 y=2");
    }

    #[test]
    fn objects_of_a_removed_file_are_removed() {
        let mut world = World::new();
        let both = [("1.yaml", "x=1"), ("2.yaml", "y=2")];
        world.scan(&both);
        world.scan(&both);
        assert_eq!(world.objects(), "x=1 y=2");
        assert!(!world.scan(&both[..1]), "the file may be about to be renamed");
        assert!(world.scan(&both[..1]));
        assert_eq!(world.objects(), "x=1");
    }

    #[test]
    fn an_invalid_file_keeps_its_last_valid_objects_even_after_a_restart() {
        let mut world = World::new();
        let good = [("1.yaml", "x=1"), ("2.yaml", "y=2")];
        world.scan(&good);
        world.scan(&good);
        let bad = [("1.yaml", "x"), ("2.yaml", "y=3")];
        world.scan(&bad);
        world.scan(&bad);
        assert_eq!(world.objects(), "x=1 y=3");
        world.folder = Folder::new("f", parse);
        world.scan(&bad);
        world.scan(&bad);
        assert_eq!(world.objects(), "x=1 y=3");
        world.folder = Folder::new("f", parse);
        assert!(!world.scan(&bad[..1]), "a restarted member has not seen the missing file");
        let files = bad.iter().map(|(name, text)| ((*name).to_owned(), Ok((*text).to_owned()))).collect();
        assert_eq!(
            world.scan_result(Some(files)).1,
            ["1.yaml: 1.yaml: x: no value; its last valid objects are kept"]
        );
    }

    #[test]
    fn a_missing_or_empty_folder_keeps_its_objects() {
        let mut world = World::new();
        world.scan(&[("1.yaml", "x=1")]);
        world.scan(&[("1.yaml", "x=1")]);
        for files in [None, Some(Files::new()), None] {
            let (changed, problems) = world.scan_result(files);
            assert!(!changed && problems.len() == 1, "{problems:?}");
        }
        let unreadable = || Some(Files::from([("1.yaml".to_owned(), Err("cannot be read: x".to_owned()))]));
        world.scan_result(unreadable());
        assert_eq!(
            world.scan_result(unreadable()),
            (false, vec!["1.yaml: cannot be read: x; its last valid objects are kept".into()])
        );
        assert_eq!(world.objects(), "x=1");
    }

    #[test]
    fn existing_objects_and_earlier_files_take_precedence() {
        let mut world = World::new();
        let theirs = Object::new(Kind::DestinationRule, "a", "x", json!({"host": "theirs"}));
        world.apply(Batch::put_objects(0, "", [theirs]).commands);
        let files = [("1.yaml", "x=mine\ny=1"), ("2.yaml", "y=2")];
        world.scan(&files);
        world.scan(&files);
        assert_eq!(world.objects(), "x=theirs y=1");
        let files = files.iter().map(|(name, text)| ((*name).to_owned(), Ok((*text).to_owned()))).collect();
        let problems = world.scan_result(Some(files)).1;
        assert!(problems[0].contains("DestinationRule/a/x was not created from this folder"), "{problems:?}");
        assert!(
            problems[1].contains("DestinationRule/a/y is also defined in an earlier file"),
            "{problems:?}"
        );
    }

    #[test]
    fn errors_in_files_are_reported_with_their_position() {
        let mut folder = Folder::of_objects("f");
        let good = "apiVersion: networking.istio.io/v1\nkind: DestinationRule\nmetadata: {name: r}\nspec: {host: x}\n";
        let bad = "apiVersion: networking.istio.io/v1\nkind: DestinationRule\nmetadata: {name: s}\nspec: {hst: x}\n";
        let files = || {
            let texts = [("bad.yaml", bad), ("good.yaml", good)];
            Some(texts.map(|(name, text)| (name.to_owned(), Ok(text.to_owned()))).into_iter().collect())
        };
        let none: [Arc<Object>; 0] = [];
        folder.reconcile(files(), &none);
        let plan = folder.reconcile(files(), &none);
        let Some(Command::Change { puts, .. }) = plan.command else { panic!("{plan:?}") };
        assert_eq!(puts.iter().map(|put| put.object.id()).collect::<Vec<_>>(), ["DestinationRule/default/r"]);
        let placed = plan.problems.iter().any(|p| p.message.starts_with("bad.yaml:4:8: spec.hst"));
        assert!(placed, "{:?}", plan.problems);
    }

    #[tokio::test]
    async fn changes_in_a_watched_folder_are_proposed() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("1.yaml"), "x=1").unwrap();
        std::fs::write(dir.path().join(".hidden.yaml"), "z=1").unwrap();
        std::fs::write(dir.path().join("notes.txt"), "z=1").unwrap();
        let (_writer, snapshot) = watch::channel(Arc::new(Snapshot::default()));
        let (send, mut commands) = mpsc::channel(1);
        let stop = CancellationToken::new();
        let path = dir.path().to_owned();
        let every = Duration::from_millis(2);
        let running = watch(Folder::new("f", parse), path, every, snapshot, send, stop.clone());
        let test = async {
            let deadline = Duration::from_secs(20);
            let command = tokio::time::timeout(deadline, commands.recv()).await.unwrap().unwrap();
            let Command::Change { puts, deletes } = command else { panic!("{command:?}") };
            assert_eq!((puts.len(), deletes.len()), (1, 0));
            assert_eq!(puts[0].object.annotations[SOURCE_ANNOTATION], "file:f/1.yaml");
            stop.cancel();
        };
        tokio::join!(running, test);
    }
}
