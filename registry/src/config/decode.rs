//! Decodes typed messages from located trees. Every error is recorded with its location, and decoding
//! continues.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use serde_json::{Number, Value};

pub(crate) mod declare;
mod shape;

pub(crate) use declare::{enumeration, message, oneof};
pub use shape::{Field, Shape, ValueType};

use super::node::{Content, Entry, Location, Node, Path, Segment, quoted};

/// Maximum number of errors, and of warnings, that are recorded for an object.
pub(crate) const MAX_FINDINGS: usize = 1000;

/// Reason for fields without effect that only older versions of Istio's API had.
pub(crate) const REMOVED: &str = "Istio has removed the field";

/// Error or warning about a value of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Start of the value or, for an unknown field, of its name.
    pub at: Location,
    pub path: Path,
    /// Explains what is wrong and what is expected.
    pub message: String,
}

/// Decodes values from a tree and collects errors and warnings.
#[derive(Debug, Default)]
pub struct Decoder {
    path: Path,
    original_names: bool,
    pub errors: Vec<Finding>,
    pub warnings: Vec<Finding>,
    /// Values that are accepted but have no effect. The message is the reason.
    pub without_effect: Vec<Finding>,
}

/// Type that can be decoded from a [`Node`].
pub trait Decode: Sized {
    /// Returns `None` if the node has the wrong type. Every error is recorded in `cx`.
    fn decode(node: &Node, cx: &mut Decoder) -> Option<Self>;

    /// Describes the values that the type accepts.
    #[must_use]
    fn shape() -> Shape;
}

/// Choice among fields of which at most one may be set (proto `oneof`).
pub trait OneOf: Sized {
    /// Names of the fields.
    const NAMES: &'static [&'static str];

    fn fields() -> Vec<Field>;

    /// Decodes the field `name`.
    fn decode_field(name: &str, node: &Node, cx: &mut Decoder) -> Option<Self>;

    /// Returns the name of the field that is set.
    fn name(&self) -> &'static str;
}

impl Decoder {
    /// Creates a decoder whose paths begin with `path`.
    #[must_use]
    pub fn at(path: Path) -> Self {
        Self { path, ..Self::default() }
    }

    /// Accepts names of fields in `snake_case` as well, as proto JSON does. Kubernetes objects do not.
    #[must_use]
    pub fn with_original_names(mut self) -> Self {
        self.original_names = true;
        self
    }

    /// Converts the name of a field to the form that it has in JSON.
    pub(crate) fn canonical(&self, key: &str) -> String {
        if !self.original_names || !key.contains('_') {
            return key.to_owned();
        }
        let mut out = String::with_capacity(key.len());
        let mut upper = false;
        for c in key.chars() {
            match c {
                '_' => upper = true,
                c if upper => {
                    out.extend(c.to_uppercase());
                    upper = false;
                }
                c => out.push(c),
            }
        }
        out
    }

    /// Records an error at the current path.
    pub fn error(&mut self, at: Location, message: impl Into<String>) {
        if self.errors.len() < MAX_FINDINGS {
            self.errors.push(Finding { at, path: self.path.clone(), message: message.into() });
        }
    }

    /// Runs `read` with `segment` appended to the current path.
    pub fn within<T>(&mut self, segment: Segment, read: impl FnOnce(&mut Self) -> T) -> T {
        self.path.0.push(segment);
        let out = read(self);
        self.path.0.pop();
        out
    }

    /// Decodes the value of a field into `slot`. A null value leaves the default.
    pub(crate) fn field<T: Decode>(&mut self, entry: &Entry, slot: &mut T) {
        if entry.value.is_null() {
            return;
        }
        self.within(Segment::Key(entry.key.clone()), |cx| {
            if let Some(value) = T::decode(&entry.value, cx) {
                *slot = value;
            }
        });
    }

    /// Decodes a field of a choice. It is an error if another one is already set.
    pub(crate) fn one_of<T: OneOf>(&mut self, name: &str, entry: &Entry, slot: &mut Option<T>) {
        if entry.value.is_null() {
            return;
        }
        self.within(Segment::Key(entry.key.clone()), |cx| {
            if let Some(other) = slot.as_ref().map(OneOf::name) {
                cx.error(
                    entry.at,
                    format!("only one of {} may be set, and {other} is already set", T::NAMES.join(", ")),
                );
            } else if let Some(value) = T::decode_field(name, &entry.value, cx) {
                *slot = Some(value);
            }
        });
    }

    /// Records a warning that a field is deprecated.
    pub(crate) fn deprecated(&mut self, entry: &Entry, instead: &str) {
        if self.warnings.len() >= MAX_FINDINGS {
            return;
        }
        let path = self.path.clone().key(&entry.key);
        self.warnings.push(Finding { at: entry.at, path, message: format!("is deprecated; {instead}") });
    }

    /// Records that a field is accepted but has no effect.
    pub(crate) fn field_without_effect(&mut self, entry: &Entry, reason: &str) {
        if !entry.value.is_null() {
            self.within(Segment::Key(entry.key.clone()), |cx| cx.without_effect(entry.at, reason));
        }
    }

    /// Records that the current value is accepted but has no effect. Removes earlier warnings about values
    /// within it.
    pub(crate) fn without_effect(&mut self, at: Location, reason: impl Into<String>) {
        self.without_effect.retain(|inner| !inner.path.starts_with(&self.path));
        self.warnings.retain(|inner| !inner.path.starts_with(&self.path));
        if self.without_effect.len() < MAX_FINDINGS {
            self.without_effect.push(Finding { at, path: self.path.clone(), message: reason.into() });
        }
    }

    /// Records an unknown field, with the name that was probably meant.
    pub(crate) fn unknown(&mut self, entry: &Entry, known: &[&str]) {
        if self.errors.len() >= MAX_FINDINGS {
            return;
        }
        let hint = match nearest(&entry.key, known) {
            Some(name) => format!("did you mean {name}?"),
            None => {
                let mut names = known.to_vec();
                names.sort_unstable();
                format!("known fields: {}", names.join(", "))
            }
        };
        self.within(Segment::Key(entry.key.clone()), |cx| {
            cx.error(entry.at, format!("unknown field; {hint}"));
        });
    }

    /// Returns the entries of a map. Any other value is recorded as an error.
    pub(crate) fn map<'n>(&mut self, node: &'n Node) -> Option<&'n [Entry]> {
        if let Content::Map(entries) = &node.content {
            return Some(entries);
        }
        self.wrong(node, "a map");
        None
    }

    /// Records a value of the wrong type.
    pub(crate) fn wrong(&mut self, node: &Node, wanted: &str) {
        self.error(node.at, format!("must be {wanted}, found {}", node.describe()));
    }
}

/// Returns the known name that is most similar to `name`, if it is similar enough for a typo.
#[must_use]
pub fn nearest<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    let lower = name.to_lowercase();
    let limit = (name.chars().count() / 3).clamp(1, 4);
    known
        .iter()
        .map(|candidate| (edit_distance(&lower, &candidate.to_lowercase()), *candidate))
        .filter(|(distance, _)| *distance <= limit)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// Returns the number of characters that must be inserted, deleted, replaced or swapped to turn `a` into `b`.
fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut two_rows_above: Vec<usize> = Vec::new();
    let mut row_above: Vec<usize> = (0..=b.len()).collect();
    let mut previous_char = None;
    for (i, ca) in a.chars().enumerate() {
        let mut row = vec![i + 1];
        for (j, cb) in b.iter().enumerate() {
            let get = |row: &[usize], at: usize| row.get(at).copied().unwrap_or(usize::MAX / 2);
            let mut best = (get(&row_above, j) + usize::from(ca != *cb)).min(get(&row_above, j + 1) + 1);
            best = best.min(get(&row, j) + 1);
            let swapped = j > 0 && previous_char == Some(*cb) && b.get(j - 1) == Some(&ca);
            if swapped {
                best = best.min(get(&two_rows_above, j - 1) + 1);
            }
            row.push(best);
        }
        previous_char = Some(ca);
        two_rows_above = std::mem::replace(&mut row_above, row);
    }
    row_above.last().copied().unwrap_or(0)
}

impl<T: Decode> Decode for Option<T> {
    fn decode(node: &Node, cx: &mut Decoder) -> Option<Self> {
        T::decode(node, cx).map(Some)
    }

    fn shape() -> Shape {
        T::shape()
    }
}

impl<T: Decode> Decode for Box<T> {
    fn decode(node: &Node, cx: &mut Decoder) -> Option<Self> {
        T::decode(node, cx).map(Self::new)
    }

    fn shape() -> Shape {
        T::shape()
    }
}

impl<T: Decode + Default> Decode for Vec<T> {
    fn decode(node: &Node, cx: &mut Decoder) -> Option<Self> {
        let Content::List(items) = &node.content else {
            cx.wrong(node, "a list");
            return None;
        };
        let mut out = Self::with_capacity(items.len());
        for (index, item) in items.iter().enumerate() {
            // An invalid element keeps its place, so that later messages have the right index.
            out.push(cx.within(Segment::Index(index), |cx| T::decode(item, cx)).unwrap_or_default());
        }
        Some(out)
    }

    fn shape() -> Shape {
        Shape::List(T::shape)
    }
}

/// Type of the keys of a map.
pub trait MapKey: Ord + Sized {
    /// Parses a key.
    ///
    /// # Errors
    ///
    /// Returns a description of valid keys.
    fn from_key(key: &str) -> Result<Self, &'static str>;
}

impl MapKey for String {
    fn from_key(key: &str) -> Result<Self, &'static str> {
        Ok(key.to_owned())
    }
}

impl MapKey for u16 {
    fn from_key(key: &str) -> Result<Self, &'static str> {
        key.parse().ok().filter(|port| *port != 0).ok_or("the key must be a port number, 1 to 65535")
    }
}

impl<K: MapKey, V: Decode + Default> Decode for BTreeMap<K, V> {
    fn decode(node: &Node, cx: &mut Decoder) -> Option<Self> {
        let entries = cx.map(node)?;
        let mut out = Self::new();
        for entry in entries {
            cx.within(Segment::Key(entry.key.clone()), |cx| {
                let key = K::from_key(&entry.key).map_err(|message| cx.error(entry.at, message)).ok();
                // In a map, a null value is an empty message, as in `header: {}`.
                let value =
                    if entry.value.is_null() { Some(V::default()) } else { V::decode(&entry.value, cx) };
                if let (Some(key), Some(value)) = (key, value) {
                    out.insert(key, value);
                }
            });
        }
        Some(out)
    }

    fn shape() -> Shape {
        Shape::Map(V::shape)
    }
}

impl Decode for String {
    fn decode(node: &Node, cx: &mut Decoder) -> Option<Self> {
        match &node.content {
            Content::String(text) => Some(text.clone()),
            Content::Number(_) | Content::Bool(_) => {
                cx.error(node.at, format!("must be a string, found {}; put it in quotes", node.describe()));
                None
            }
            Content::Null | Content::List(_) | Content::Map(_) => {
                cx.wrong(node, "a string");
                None
            }
        }
    }

    fn shape() -> Shape {
        Shape::Value(ValueType::String)
    }
}

impl Decode for bool {
    fn decode(node: &Node, cx: &mut Decoder) -> Option<Self> {
        if let Content::Bool(value) = node.content {
            return Some(value);
        }
        cx.wrong(node, "true or false");
        None
    }

    fn shape() -> Shape {
        Shape::Value(ValueType::Boolean)
    }
}

impl Decode for f64 {
    fn decode(node: &Node, cx: &mut Decoder) -> Option<Self> {
        let value = match &node.content {
            Content::Number(number) => number.as_f64(),
            Content::Null | Content::Bool(_) | Content::String(_) | Content::List(_) | Content::Map(_) => {
                None
            }
        };
        if value.is_none() {
            cx.wrong(node, "a number");
        }
        value
    }

    fn shape() -> Shape {
        Shape::Value(ValueType::Number)
    }
}

impl Decode for Value {
    fn decode(node: &Node, _: &mut Decoder) -> Option<Self> {
        Some(node.to_json())
    }

    fn shape() -> Shape {
        Shape::Value(ValueType::Any)
    }
}

/// Returns a whole number as `i128`, so that every integer type can check its own range.
fn whole_number(number: &Number) -> Option<i128> {
    if let Some(n) = number.as_i64() {
        return Some(i128::from(n));
    }
    if let Some(n) = number.as_u64() {
        return Some(i128::from(n));
    }
    // `5.0` is a whole number in JSON.
    let float = number.as_f64()?;
    if float.fract() == 0.0 && float.abs() < 9.0e15 { format!("{float:.0}").parse().ok() } else { None }
}

macro_rules! integers {
    ($($ty:ty, $text:literal, $wanted:literal;)*) => {$(
        impl Decode for $ty {
            fn decode(node: &Node, cx: &mut Decoder) -> Option<Self> {
                let number = match &node.content {
                    Content::Number(number) => whole_number(number),
                    Content::String(text) if $text => text.parse::<i128>().ok(),
                    Content::Null | Content::Bool(_) | Content::String(_) | Content::List(_) | Content::Map(_) => None,
                };
                let value = number.and_then(|n| <$ty>::try_from(n).ok());
                if value.is_none() {
                    cx.wrong(node, $wanted);
                }
                value
            }

            fn shape() -> Shape {
                let range = ValueType::Integer { min: <$ty>::MIN.into(), max: <$ty>::MAX.into() };
                Shape::Value(if $text { ValueType::IntegerOrString } else { range })
            }
        }
    )*};
}

integers! {
    u16, false, "a port number, 1 to 65535";
    i32, false, "a whole number between -2147483648 and 2147483647";
    u32, false, "a whole number between 0 and 4294967295";
    i64, true, "a whole number";
    u64, true, "a whole number that is not negative";
}

impl Decode for Duration {
    fn decode(node: &Node, cx: &mut Decoder) -> Option<Self> {
        let Some(text) = node.as_str() else {
            cx.wrong(node, "a duration such as \"10s\", \"500ms\" or \"1h30m\"");
            return None;
        };
        match parse_duration(text) {
            Ok(duration) => Some(duration),
            Err(why) => {
                cx.error(node.at, format!("{why}, found {}", quoted(text)));
                None
            }
        }
    }

    fn shape() -> Shape {
        Shape::Value(ValueType::String)
    }
}

/// Parses a duration as Kubernetes does: numbers with the units ns, us, ms, s, m and h.
///
/// # Errors
///
/// Returns a description of valid durations.
pub fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    const EXPECTED: &str = "must be a duration such as \"10s\", \"500ms\" or \"1h30m\"";
    if text.starts_with('-') {
        return Err("must be a duration that is not negative");
    }
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    if rest.is_empty() {
        return Err(EXPECTED);
    }
    let mut nanos: u128 = 0;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or(EXPECTED)?;
        let (number, tail) = rest.split_at_checked(digits).ok_or(EXPECTED)?;
        let unit_end = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
        let (unit, tail) = tail.split_at_checked(unit_end).ok_or(EXPECTED)?;
        let scale: u128 = match unit {
            "ns" => 1,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            _ => return Err(EXPECTED),
        };
        nanos = nanos.checked_add(scaled(number, scale).ok_or(EXPECTED)?).ok_or(EXPECTED)?;
        rest = tail;
    }
    u64::try_from(nanos).map(Duration::from_nanos).map_err(|_| "must be a duration below 584 years")
}

/// Multiplies a decimal number such as `1.5` by `scale`, without floating-point arithmetic.
fn scaled(number: &str, scale: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() || whole.len() > 20 || fraction.contains('.') {
        return None;
    }
    let whole: u128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let mut total = whole.checked_mul(scale)?;
    let mut unit = scale;
    for digit in fraction.chars() {
        unit /= 10;
        total = total.checked_add(unit.checked_mul(u128::from(digit.to_digit(10)?))?)?;
    }
    Some(total)
}

/// Bytes, written as base64 in JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bytes(pub Vec<u8>);

impl Decode for Bytes {
    fn decode(node: &Node, cx: &mut Decoder) -> Option<Self> {
        let text = String::decode(node, cx)?;
        let url = text.contains(['-', '_']);
        let unpadded = text.trim_end_matches('=');
        let engine = if url {
            base64::engine::general_purpose::URL_SAFE_NO_PAD
        } else {
            base64::engine::general_purpose::STANDARD_NO_PAD
        };
        match engine.decode(unpadded) {
            Ok(bytes) => Some(Self(bytes)),
            Err(_) => {
                cx.error(node.at, format!("must be base64, found {}", quoted(&text)));
                None
            }
        }
    }

    fn shape() -> Shape {
        Shape::Value(ValueType::String)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_duration(text: &str, nanos: Option<u64>) {
        assert_eq!(parse_duration(text).ok(), nanos.map(Duration::from_nanos), "{text}");
    }

    #[test]
    fn durations_have_the_syntax_of_kubernetes() {
        check_duration("10s", Some(10_000_000_000));
        check_duration("1h30m", Some(5_400_000_000_000));
        check_duration("1.5s", Some(1_500_000_000));
        check_duration("0.25ms", Some(250_000));
        check_duration("0s", Some(0));
        check_duration("0", Some(0));
        check_duration("", None);
        check_duration("10", None);
        check_duration("ten", None);
        check_duration("-1s", None);
        check_duration("1d", None);
        check_duration("99999999999999999999999h", None);
        check_duration(".s", None);
        check_duration("1..2s", None);
    }

    #[test]
    fn nearest_finds_names_with_swapped_letters_or_other_case() {
        assert_eq!(nearest("tiemout", &["timeout", "retries"]), Some("timeout"));
        assert_eq!(nearest("trafficpolicy", &["trafficPolicy", "host"]), Some("trafficPolicy"));
        assert_eq!(nearest("bananas", &["trafficPolicy", "host"]), None);
    }
}
