//! Reader for settings in a YAML document, which collects all mistakes with their locations.

use std::net::{IpAddr, SocketAddr};

use registry::config::Location;
use registry::config::node::{Content, Node};
use registry::config::yaml;

use super::reference::SETTINGS;

/// Sections that are lists of maps of settings.
const LISTS: [&str; 1] = ["sources.kubernetes"];

/// Location, setting and message of a mistake.
type Mistake = (Location, String, String);

/// Settings of a file.
pub(super) struct Reader {
    document: Option<Node>,
    /// Name of the list of which the document is an item; empty for a whole file.
    list: &'static str,
    mistakes: Vec<Mistake>,
}

impl Reader {
    /// Parses a text and records unknown settings. An empty text has no settings.
    pub(super) fn new(text: &str) -> Self {
        let (documents, errors) = yaml::read(text);
        let mut reader = Self { document: None, list: "", mistakes: Vec::new() };
        for error in errors {
            reader.mistake(error.at, "", error.message);
        }
        let mut documents = documents.into_iter().filter(|document| !document.is_null());
        reader.document = documents.next();
        if let Some(second) = documents.next() {
            reader.mistake(second.at, "", "must be one document, but there is a second one".to_owned());
        }
        if let Some(document) = reader.document.clone() {
            reader.refuse_unknown(&document, "");
        }
        reader
    }

    /// Returns all mistakes in the order of the file, each as `file:line:column: setting: message`.
    pub(super) fn mistakes(mut self, file: &str) -> Vec<String> {
        self.mistakes.sort_by_key(|(at, ..)| *at);
        let format_mistake = |(at, name, message): Mistake| {
            let place = if at == Location::default() { file.to_owned() } else { format!("{file}:{at}") };
            if name.is_empty() {
                format!("{place}: {message}")
            } else {
                format!("{place}: {name}: {message}")
            }
        };
        self.mistakes.into_iter().map(format_mistake).collect()
    }

    /// Records a mistake at the location of a setting.
    pub(super) fn report(&mut self, name: &str, message: String) {
        let item = self.document.as_ref().filter(|_| !self.list.is_empty());
        let at = self.find(name).or(item).map_or_else(Location::default, |node| node.at);
        self.mistake(at, name, message);
    }

    /// Parses the value of a setting. Returns the default if the setting is missing or invalid.
    pub(super) fn take<T>(
        &mut self,
        name: &str,
        default: T,
        read: impl FnOnce(&str) -> Result<T, String>,
    ) -> T {
        debug_assert!(SETTINGS.iter().any(|setting| setting.name == name), "{name} is not in the reference");
        let Some(node) = self.find(name) else { return default };
        let text = match &node.content {
            Content::String(text) => Ok(text.clone()),
            Content::Number(number) => Ok(number.to_string()),
            Content::Bool(answer) => Ok(answer.to_string()),
            Content::Null | Content::List(_) | Content::Map(_) => {
                Err(format!("must be a single value, this is {}", node.describe()))
            }
        };
        text.and_then(|text| read(&text)).unwrap_or_else(|message| {
            self.report(name, message);
            default
        })
    }

    /// Parses the values of a setting that is a list or a single value; empty if the setting is missing.
    pub(super) fn take_list<T>(&mut self, name: &str, read: impl Fn(&str) -> Result<T, String>) -> Vec<T> {
        debug_assert!(SETTINGS.iter().any(|setting| setting.name == name), "{name} is not in the reference");
        let Some(node) = self.find(name).cloned() else { return Vec::new() };
        let items = match node.content {
            Content::List(items) => items,
            Content::Null => Vec::new(),
            Content::String(_) | Content::Number(_) | Content::Bool(_) | Content::Map(_) => vec![node],
        };
        let mut values = Vec::with_capacity(items.len());
        for item in items {
            let value = match &item.content {
                Content::String(text) => read(text),
                Content::Null
                | Content::Bool(_)
                | Content::Number(_)
                | Content::List(_)
                | Content::Map(_) => Err(format!("must be a list of strings, this is {}", item.describe())),
            };
            match value {
                Ok(value) => values.push(value),
                Err(message) => self.mistake(item.at, name, message),
            }
        }
        values
    }

    /// Reads each item of a section that is a list. `read` uses the full names of the settings.
    pub(super) fn take_items<T>(
        &mut self,
        list: &'static str,
        mut read: impl FnMut(&mut Self) -> T,
    ) -> Vec<T> {
        let Some(Content::List(items)) = self.find(list).map(|node| node.content.clone()) else {
            return Vec::new();
        };
        let maps = items.into_iter().filter(|item| matches!(item.content, Content::Map(_)));
        maps.map(|item| {
            let mut reader = Self { document: Some(item), list, mistakes: Vec::new() };
            let value = read(&mut reader);
            self.mistakes.append(&mut reader.mistakes);
            value
        })
        .collect()
    }

    /// Returns whether the file has a setting.
    pub(super) fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    fn find(&self, name: &str) -> Option<&Node> {
        let document = self.document.as_ref()?;
        let name = name.strip_prefix(self.list)?.trim_start_matches('.');
        name.split('.').try_fold(document, |node, part| node.get(part))
    }

    fn mistake(&mut self, at: Location, name: &str, message: String) {
        self.mistakes.push((at, name.to_owned(), message));
    }

    fn refuse_unknown(&mut self, node: &Node, section: &str) {
        let Content::Map(entries) = &node.content else {
            let found = node.describe();
            return self.mistake(node.at, section, format!("must be a map of settings, this is {found}"));
        };
        for entry in entries {
            let name =
                if section.is_empty() { entry.key.clone() } else { format!("{section}.{}", entry.key) };
            let prefix = format!("{name}.");
            if SETTINGS.iter().any(|setting| setting.name.starts_with(&prefix)) {
                match (&entry.value.content, LISTS.contains(&name.as_str())) {
                    (Content::Null, _) => {}
                    (_, false) => self.refuse_unknown(&entry.value, &name),
                    (Content::List(items), true) => {
                        items.iter().for_each(|item| self.refuse_unknown(item, &name))
                    }
                    (_, true) => {
                        let message = format!("must be a list, this is {}", entry.value.describe());
                        self.mistake(entry.value.at, &name, message);
                    }
                }
            } else if !SETTINGS.iter().any(|setting| setting.name == name) {
                self.mistake(entry.at, &name, unknown_setting(section, &entry.key));
            }
        }
    }
}

/// Returns the message for an unknown setting, with a similar name or all valid ones.
fn unknown_setting(section: &str, key: &str) -> String {
    let split = |name: &'static str| name.split_once('.').unwrap_or(("", name));
    let normalized = key.replace(['_', '-'], "");
    let similar = SETTINGS
        .iter()
        .map(|setting| setting.name)
        .find(|setting| split(setting).1.eq_ignore_ascii_case(&normalized));
    if let Some(name) = similar {
        return format!("unknown setting; did you mean {name}?");
    }
    let mut valid: Vec<&str> = SETTINGS.iter().map(|setting| setting.name).collect();
    if section.is_empty() {
        valid.iter_mut().for_each(|name| *name = name.split_once('.').map_or(*name, |(section, _)| section));
        valid.dedup();
    } else {
        valid.retain(|name| split_section(name) == section);
    }
    format!("unknown setting; valid settings are: {}", valid.join(", "))
}

fn split_section(name: &str) -> &str {
    name.rsplit_once('.').map_or("", |(section, _)| section)
}

pub(super) fn parse_address(text: &str) -> Result<SocketAddr, String> {
    text.parse()
        .map_err(|_| format!("must be an IP address and a port such as 127.0.0.1:15080, this is {text:?}"))
}

pub(super) fn parse_host_port(text: &str) -> Result<Option<String>, String> {
    let is_valid = text
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0));
    if is_valid {
        return Ok(Some(text.to_owned()));
    }
    Err(format!("must be a host and a port such as istiod.example.com:15012, this is {text:?}"))
}

/// Parses a DNS name or an IP address.
pub(super) fn parse_name(text: &str) -> Result<String, String> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'*');
    if text.parse::<IpAddr>().is_ok() || !text.is_empty() && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(format!("must be a DNS name or an IP address, this is {text:?}"))
}

pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| format!("must be true or false, this is {text:?}"))
}

pub(super) fn parse_integer(text: &str, least: u64) -> Result<u64, String> {
    let number: Option<u64> = text.parse().ok().filter(|number| *number >= least);
    number.ok_or_else(|| format!("must be a whole number from {least}, this is {text:?}"))
}
